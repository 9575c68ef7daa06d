package idempotency_test

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"

	"github.com/countersign/countersign/idempotency"
	"github.com/countersign/countersign/store/sqlite"
)

// The order is placed once, and the retry gets the first response. The same key with another
// order is an error.
func ExampleHandler() {
	ctx := context.Background()
	folder, err := os.MkdirTemp("", "idempotency-")
	if err != nil {
		fmt.Println(err)
		return
	}
	defer func() { _ = os.RemoveAll(folder) }()
	db, err := sqlite.Open(ctx, filepath.Join(folder, "shop.db"), nil)
	if err != nil {
		fmt.Println(err)
		return
	}
	defer db.Close()
	if _, err := db.DB().Exec("CREATE TABLE orders (id INTEGER PRIMARY KEY, item TEXT)"); err != nil {
		fmt.Println(err)
		return
	}

	placeOrder := func(w http.ResponseWriter, r *http.Request, tx *sqlite.Tx) error {
		var id int64
		err := tx.SQL.QueryRowContext(r.Context(), "INSERT INTO orders (item) VALUES (?) RETURNING id", r.FormValue("item")).Scan(&id)
		if err != nil {
			return err // rolls back; the client gets status 503 and tries again
		}
		w.WriteHeader(http.StatusCreated)
		_, err = fmt.Fprintf(w, "order %d", id)
		return err
	}
	customer := func(r *http.Request) string {
		name, _, _ := r.BasicAuth() // your authentication has checked the password before
		return name
	}
	mux := http.NewServeMux()
	options := idempotency.Options{Caller: customer, On4xx: idempotency.RollBackRows}
	mux.Handle("POST /orders", idempotency.Handler(db, placeOrder, options))

	for _, request := range []struct{ key, item string }{{"key-1", "book"}, {"key-1", "book"}, {"key-1", "pen"}, {"key-2", "pen"}} {
		r := httptest.NewRequest(http.MethodPost, "/orders?item="+request.item, nil)
		r.SetBasicAuth("alice", "secret")
		r.Header.Set("Idempotency-Key", request.key)
		w := httptest.NewRecorder()
		mux.ServeHTTP(w, r)
		if w.Code == http.StatusCreated {
			fmt.Printf("%d %s, replayed: %t\n", w.Code, w.Body, w.Header().Get("Idempotent-Replayed") == "true")
		} else {
			fmt.Println(w.Code, w.Header().Get("Content-Type"))
		}
	}
	// Output:
	// 201 order 1, replayed: false
	// 201 order 1, replayed: true
	// 422 application/problem+json
	// 201 order 2, replayed: false
}
