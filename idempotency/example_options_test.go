package idempotency_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"

	"github.com/countersign/countersign/idempotency"
	"github.com/countersign/countersign/store/memory"
)

// writeError is how this API reports all its errors.
func writeError(w http.ResponseWriter, status int, code, message string) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(map[string]string{"code": code, "message": message})
}

// A request without a key gets its error in the API's own format.
func ExampleProblem() {
	options := idempotency.Options{Caller: customerID, On4xx: idempotency.RollBackRows}
	options.WriteProblem = func(w http.ResponseWriter, _ *http.Request, p idempotency.Problem) {
		writeError(w, p.Status, p.Code, p.Title)
	}
	service := idempotency.Middleware(memory.New(), options)(http.HandlerFunc(withdraw))

	r := httptest.NewRequest(http.MethodPost, "/withdrawals", nil)
	r.SetBasicAuth("alice", "secret")
	w := httptest.NewRecorder()
	service.ServeHTTP(w, r)
	fmt.Print(w.Code, " ", w.Body)
	// Output:
	// 400 {"code":"key-missing","message":"Idempotency-Key is missing"}
}

func keyFromEventID(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		r.Header.Set("Idempotency-Key", r.Header.Get("Webhook-Id"))
		next.ServeHTTP(w, r)
	})
}

// The sender of a webhook has no Idempotency-Key, but repeats the event's id. An event without an id is refused.
func ExampleMiddleware_webhook() {
	options := idempotency.Options{Caller: idempotency.OneCaller, On4xx: idempotency.RollBackRows}
	idempotent := idempotency.Middleware(memory.New(), options)
	service := keyFromEventID(idempotent(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		if tx := idempotency.Tx[*memory.Tx](r.Context()); tx != nil {
			fmt.Println("handling", r.Header.Get("Webhook-Id"))
		}
	})))

	for _, id := range []string{"event-1", "event-1", "event-2", ""} {
		r := httptest.NewRequest(http.MethodPost, "/webhooks", nil)
		r.Header.Set("Webhook-Id", id)
		w := httptest.NewRecorder()
		service.ServeHTTP(w, r)
		fmt.Println(w.Code)
	}
	// Output:
	// handling event-1
	// 200
	// 200
	// handling event-2
	// 200
	// 400
}
