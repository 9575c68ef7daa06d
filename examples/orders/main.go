// Command orders is a small service that is safe to retry. A request or a message
// that comes again gets the first answer, and places no second order.
package main

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/sqlite"
)

const schema = `
CREATE TABLE stock (item TEXT PRIMARY KEY, quantity INTEGER NOT NULL);
CREATE TABLE orders (id INTEGER PRIMARY KEY, item TEXT NOT NULL, quantity INTEGER NOT NULL);
INSERT INTO stock VALUES ('book', 1000);`

type order struct {
	Item     string `json:"item"`
	Quantity int    `json:"quantity"`
}

type confirmation struct {
	OrderID int64 `json:"order_id"`
	Left    int   `json:"left"` // in stock, after this order
}

// place inserts the order and takes its items out of the stock.
func (o order) place(ctx context.Context, tx *sqlite.Tx) (confirmation, error) {
	var c confirmation
	err := tx.SQL.QueryRowContext(ctx, `INSERT INTO orders (item, quantity) VALUES (?, ?) RETURNING id`, o.Item, o.Quantity).Scan(&c.OrderID)
	if err != nil {
		return c, err
	}
	err = tx.SQL.QueryRowContext(ctx, `UPDATE stock SET quantity = quantity - ?1
		WHERE item = ?2 AND quantity >= ?1 RETURNING quantity`, o.Quantity, o.Item).Scan(&c.Left)
	if errors.Is(err, sql.ErrNoRows) {
		return c, once.Refuse(errors.New("not enough in stock")) // rolls the insert back
	}
	return c, err
}

type service struct{ db *sqlite.Store }

// placeOnce places the order in a message. Every delivery of the message gets the
// first result. That includes a refusal: after a restock, the sender needs a new ID.
func (s service) placeOnce(ctx context.Context, m once.Message) (confirmation, error) {
	var o order
	if err := json.Unmarshal(m.Body, &o); err != nil || o.Quantity < 1 {
		return confirmation{}, &countersign.MalformedError{Field: "order", Reason: "is not JSON with a positive quantity"}
	}
	return once.Do(ctx, s.db, m, o.place)
}

// handlePost serves POST /orders. If your service has several customers, add the
// customer to the message's ID, because two of them may choose the same key.
func (s service) handlePost(w http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, 1<<16))
	if err != nil {
		http.Error(w, "can't read the body", http.StatusBadRequest)
		return
	}
	c, err := s.placeOnce(r.Context(), once.Message{Handler: "POST /orders", ID: r.Header.Get("Idempotency-Key"), Body: body, PublishedNow: true})
	refusal, isRefused := errors.AsType[*once.RefusedError](err)
	_, isConflict := errors.AsType[*once.IDConflictError](err)
	switch {
	case err == nil:
		w.Header().Set("Content-Type", "application/json")
		w.WriteHeader(http.StatusCreated)
		_ = json.NewEncoder(w).Encode(c)
	case isRefused:
		http.Error(w, refusal.Reason, http.StatusConflict)
	case isConflict:
		http.Error(w, "this Idempotency-Key belongs to another order", http.StatusUnprocessableEntity)
	case errors.Is(err, countersign.ErrMalformed):
		http.Error(w, "send an Idempotency-Key, and a JSON body with item and quantity", http.StatusBadRequest)
	default:
		log.Print("POST /orders: ", err)
		http.Error(w, "try again", http.StatusServiceUnavailable)
	}
}

// handleDelivery handles a message from a broker. It returns what to tell the
// broker: "ack", "dead-letter", or "requeue" to get the message again.
func (s service) handleDelivery(ctx context.Context, id string, body []byte) (confirmation, string) {
	c, err := s.placeOnce(ctx, once.Message{Handler: "orders queue", ID: id, Body: body, PublishedNow: true})
	if once.AckSafe(err) { // placed, or refused for good
		return c, "ack"
	}
	log.Printf("message %q: %v", id, err)
	if once.IsDeadLetter(err) {
		return c, "dead-letter"
	}
	return c, "requeue"
}

func main() {
	if err := run(context.Background(), os.Stdout); err != nil {
		log.Fatal(err)
	}
}

// run sends requests and messages to a service in a temporary folder.
func run(ctx context.Context, out io.Writer) error {
	folder, err := os.MkdirTemp("", "countersign-")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(folder) }()
	db, err := sqlite.Open(ctx, filepath.Join(folder, "shop.db"), nil)
	if err != nil {
		return err
	}
	defer func() { _ = db.Close() }()
	if _, err := db.DB().ExecContext(ctx, schema); err != nil {
		return err
	}
	s := service{db}
	for _, request := range []struct{ key, body string }{
		{"key-1", `{"item":"book","quantity":10}`},
		{"key-1", `{"item":"book","quantity":10}`}, // the client did not get the answer
		{"key-1", `{"item":"book","quantity":20}`},
		{"key-2", `{"item":"book","quantity":5000}`},
		{"key-2", `{"item":"book","quantity":5000}`},
	} {
		r := httptest.NewRequestWithContext(ctx, http.MethodPost, "/orders", strings.NewReader(request.body))
		r.Header.Set("Idempotency-Key", request.key)
		w := httptest.NewRecorder()
		s.handlePost(w, r)
		fmt.Fprintf(out, "%s %s: %d %s", request.key, request.body, w.Code, w.Body)
	}
	for range 2 {
		c, action := s.handleDelivery(ctx, "message-1", []byte(`{"item":"book","quantity":1}`))
		fmt.Fprintf(out, "message-1: %s, order %d, %d left\n", action, c.OrderID, c.Left)
	}
	return nil
}
