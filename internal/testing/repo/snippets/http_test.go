package snippets_test

import (
	"context"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/countersign/countersign/idempotency"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
)

func TestHTTPHandler(t *testing.T) {
	db := openShop(t, "CREATE TABLE orders (item TEXT CHECK (item <> ''))")
	mux := http.NewServeMux()

	// import "github.com/countersign/countersign/idempotency"

	type Order struct{ Item string }

	// Your authentication middleware stores the customer's id in the request's context, under this key.
	type customerKey struct{}

	customerID := func(r *http.Request) string {
		id, _ := r.Context().Value(customerKey{}).(string)
		return id // without an id, the request gets 403
	}
	placeOrder := func(w http.ResponseWriter, r *http.Request, tx *sqlite.Tx) error {
		var order Order
		if err := json.NewDecoder(r.Body).Decode(&order); err != nil {
			http.Error(w, "send the order as JSON", http.StatusBadRequest)
			return nil
		}
		_, err := tx.SQL.ExecContext(r.Context(), "INSERT INTO orders (item) VALUES (?)", order.Item)
		if err != nil {
			return err // rolls back, and the client gets 503
		}
		w.WriteHeader(http.StatusCreated)
		return json.NewEncoder(w).Encode(order)
	}
	options := idempotency.Options{Caller: customerID, On4xx: idempotency.RollBackRows}
	mux.Handle("POST /orders", idempotency.Handler(db, placeOrder, options))

	post := func(customer, key, body string) *httptest.ResponseRecorder {
		ctx := context.WithValue(t.Context(), customerKey{}, customer)
		r := httptest.NewRequestWithContext(ctx, http.MethodPost, "/orders", strings.NewReader(body))
		r.Header.Set("Idempotency-Key", key)
		w := httptest.NewRecorder()
		mux.ServeHTTP(w, r)
		return w
	}
	const book = `{"Item":"book"}`
	assert.Equal(t, http.StatusCreated, post("ann", "key-1", book).Code)
	assert.Equal(t, "true", post("ann", "key-1", book).Header().Get("Idempotent-Replayed"))
	assert.Equal(t, http.StatusUnprocessableEntity, post("ann", "key-1", `{"Item":"pen"}`).Code)
	assert.Equal(t, http.StatusForbidden, post("", "key-1", book).Code)
	assert.Equal(t, http.StatusBadRequest, post("ann", "key-2", "{").Code)
	assert.Equal(t, http.StatusServiceUnavailable, post("ann", "key-3", "{}").Code)
	assert.Equal(t, 1, queryNumber(t, db.DB(), "SELECT count(*) FROM orders"))
}
