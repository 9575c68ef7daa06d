// Command checkout is a flow that reserves stock, charges a card or else the backup card, waits for the bank's webhook, and ships. If
// it fails, the payment is refunded and the stock released. The bank loses every answer and repeats every webhook, and still nobody
// pays twice. The flow is in checkout.go.
//
//	go run ./examples/checkout
package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/sqlite"
)

const schema = `
CREATE TABLE stock (item TEXT PRIMARY KEY, available INTEGER NOT NULL);
CREATE TABLE late_settlements (event TEXT PRIMARY KEY, order_id TEXT NOT NULL);
INSERT INTO stock VALUES ('book', 10), ('lamp', 10), ('anvil', 10);`

var orders = []Order{
	{ID: "order-1", Item: "book", Cents: 1_999, Card: "visa", Backup: "amex"},
	{ID: "order-2", Item: "lamp", Cents: 4_500, Card: expiredCard, Backup: "amex"},
	{ID: "order-3", Item: "anvil", Cents: 9_000, Card: "visa", Backup: "amex"}, // the carrier refuses it
}

func main() {
	if err := run(context.Background(), os.Stdout); err != nil {
		log.Fatal(err)
	}
}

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

	s := newShop(db)
	for _, order := range orders {
		label, err := s.buy(ctx, order)
		switch {
		case flow.IsFinal(err):
			fmt.Fprintf(out, "%s has failed: %v\n", order.ID, err)
		case err != nil:
			return err
		default:
			fmt.Fprintf(out, "%s is shipped: %s for %s\n", order.ID, label.Item, label.Payment)
		}
	}
	books, err := s.readBooks(ctx)
	fmt.Fprintln(out, books)
	return err
}

// A shop is the service, together with the systems that it calls.
type shop struct {
	db      *sqlite.Store
	worker  *occurrence.Worker
	bank    bank
	carrier carrier
}

func newShop(db *sqlite.Store) *shop {
	s := &shop{db: db}
	s.worker = occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)})
	handleCheckouts(s.worker, db, &s.bank, &s.carrier)
	return s
}

// buy takes an order to its end. A service calls the worker's Run in place of RunDue, and serves the webhook.
func (s *shop) buy(ctx context.Context, order Order) (Label, error) {
	started, err := checkout.Start(ctx, s.db, order, &occurrence.RecordOptions{ID: order.ID})
	if err != nil {
		return Label{}, err
	}
	if _, err := s.worker.RunDue(ctx); err != nil { // until the flow waits for its settlement
		return Label{}, err
	}
	settlement := Settlement{Event: "settled-" + order.ID, CreatedAt: time.Now(), Order: order.ID}
	for range 2 {
		if _, err := s.deliver(ctx, settlement); err != nil {
			return Label{}, err
		}
	}
	if _, err := s.worker.RunDue(ctx); err != nil {
		return Label{}, err
	}
	return started.Wait(ctx, s.db)
}

// deliver calls the webhook as the bank would.
func (s *shop) deliver(ctx context.Context, settlement Settlement) (answer string, err error) {
	body, err := json.Marshal(settlement)
	if err != nil {
		return "", err
	}
	response := httptest.NewRecorder()
	webhook(s.db)(response, httptest.NewRequestWithContext(ctx, http.MethodPost, "/settlements", bytes.NewReader(body)))
	if response.Code != http.StatusOK {
		return "", fmt.Errorf("the webhook has answered %d: %s", response.Code, response.Body)
	}
	return response.Body.String(), nil
}

// readBooks returns all effects in a line.
func (s *shop) readBooks(ctx context.Context) (string, error) {
	var stock int
	err := s.db.DB().QueryRowContext(ctx, "SELECT sum(available) FROM stock").Scan(&stock)
	var payments []string
	for _, p := range s.bank.payments {
		payments = append(payments, fmt.Sprintf("%s:%d", p.Card, p.Cents))
	}
	return fmt.Sprintf("stock: %d of 30, payments: %v, parcels: %d", stock, payments, len(s.carrier.parcels)), err
}
