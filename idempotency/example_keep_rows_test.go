package idempotency_test

import (
	"fmt"
	"log"
	"net/http"
	"net/http/httptest"

	"github.com/countersign/countersign/idempotency"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/memory"
)

// A wrong PIN is refused, and the job that warns the card's owner is committed all the same.
func ExampleKeepRows() {
	warnOwner := occurrence.Define[string]("warn-owner", occurrence.JobOptions{})
	unlock := func(w http.ResponseWriter, r *http.Request, tx *memory.Tx) error {
		if r.FormValue("pin") == "1234" {
			return nil
		}
		warning, err := warnOwner.Record(r.Context(), tx, customerID(r), nil)
		if err != nil {
			return err
		}
		idempotency.KeepRows(r.Context())
		w.Header().Set("Warning-Id", warning.ID)
		http.Error(w, "wrong PIN", http.StatusForbidden)
		return nil
	}
	db := memory.New()
	service := idempotency.Handler(db, unlock, idempotency.Options{Caller: customerID, On4xx: idempotency.RollBackRows})

	r := httptest.NewRequest(http.MethodPost, "/unlock?pin=0000", nil)
	r.SetBasicAuth("alice", "secret")
	r.Header.Set("Idempotency-Key", "key-1")
	w := httptest.NewRecorder()
	service.ServeHTTP(w, r)
	fmt.Print(w.Code, " ", w.Body)

	job, err := warnOwner.Ref(w.Header().Get("Warning-Id")).Read(r.Context(), db)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("warning", job.Payload)
	// Output:
	// 403 wrong PIN
	// warning alice
}
