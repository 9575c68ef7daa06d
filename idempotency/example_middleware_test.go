package idempotency_test

import (
	"context"
	"encoding/json"
	"fmt"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"

	"github.com/countersign/countersign/idempotency"
	"github.com/countersign/countersign/store/sqlite"
)

func customerID(r *http.Request) string {
	name, _, _ := r.BasicAuth() // your authentication has checked the password before
	return name
}

func withdraw(w http.ResponseWriter, r *http.Request) {
	var order struct{ Cents int }
	if err := json.NewDecoder(r.Body).Decode(&order); err != nil {
		http.Error(w, "send JSON", http.StatusBadRequest)
		return
	}
	ctx := r.Context()
	tx := idempotency.Tx[*sqlite.Tx](ctx)
	var left int
	err := tx.SQL.QueryRowContext(ctx, "UPDATE account SET cents = cents - ? RETURNING cents", order.Cents).Scan(&left)
	if err != nil {
		http.Error(w, "try again", http.StatusInternalServerError) // rolls back
		return
	}
	if left < 0 {
		http.Error(w, "not enough money", http.StatusPaymentRequired) // rolls back too, but is final
		return
	}
	fmt.Fprintln(w, left, "cents are left")
}

// The retry has its JSON in another order, and gets the first response. The withdrawal that is too
// large is rolled back.
func ExampleMiddleware() {
	folder, err := os.MkdirTemp("", "idempotency-")
	if err != nil {
		log.Fatal(err)
	}
	defer func() { _ = os.RemoveAll(folder) }()
	db, err := sqlite.Open(context.Background(), filepath.Join(folder, "bank.db"), nil)
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()
	if _, err := db.DB().Exec("CREATE TABLE account AS SELECT 100 AS cents"); err != nil {
		log.Fatal(err)
	}

	options := idempotency.Options{Caller: customerID, On4xx: idempotency.RollBackRows}
	idempotent := idempotency.Middleware(db, options)
	mux := http.NewServeMux()
	mux.HandleFunc("POST /withdrawals", withdraw)
	service := idempotent(mux)

	for _, request := range []struct{ key, body string }{
		{"key-1", `{"cents": 30, "note": "lunch"}`},
		{"key-1", `{"note": "lunch", "cents": 30}`},
		{"key-2", `{"cents": 500}`},
		{"key-3", `{"cents": 20}`},
	} {
		r := httptest.NewRequest(http.MethodPost, "/withdrawals", strings.NewReader(request.body))
		r.SetBasicAuth("alice", "secret")
		r.Header.Set("Content-Type", "application/json")
		r.Header.Set("Idempotency-Key", request.key)
		w := httptest.NewRecorder()
		service.ServeHTTP(w, r)
		fmt.Print(w.Code, " ", w.Body)
	}
	// Output:
	// 200 70 cents are left
	// 200 70 cents are left
	// 402 not enough money
	// 200 50 cents are left
}
