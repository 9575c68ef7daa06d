package flow_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/sqlite"
)

// This file has the shop that the examples share: its database, its rows, its bank and its carrier.

type (
	Order      struct{ ID, Item, Card, Backup string }
	Payment    struct{ Order, Card string }
	Settlement struct{ Reference string }
	Label      struct{ Text string }
)

// A Database is the shop's store, such as a *sqlite.Store.
type Database = once.Database[*sqlite.Tx]

// Payments is the API of a bank. Its look-ups search by order, so they find a payment with any card.
type Payments interface {
	charge(order, card string) func(ctx context.Context, key string) (Payment, error)
	findCharge(order string) func(ctx context.Context, key string) (Payment, bool, error)
	refund(ctx context.Context, key string, payment Payment) error
	findRefund(order string) func(ctx context.Context, key string) (bool, error)
}

// Shipper is the API of a carrier.
type Shipper interface {
	ship(item string, payment Payment) func(ctx context.Context, key string) (Label, error)
}

// openShop returns a database with a stock of books, and a function that deletes it.
func openShop(ctx context.Context) (db *sqlite.Store, remove func()) {
	folder, err := os.MkdirTemp("", "flow-")
	panicOn(err)
	db, err = sqlite.Open(ctx, filepath.Join(folder, "shop.db"), nil)
	panicOn(err)
	_, err = db.DB().ExecContext(ctx, "CREATE TABLE stock (item TEXT, quantity INTEGER); INSERT INTO stock VALUES ('book', 10)")
	panicOn(err)
	return db, func() { panicOn(errors.Join(db.Close(), os.RemoveAll(folder))) }
}

func newQuietWorker(db occurrence.Queue) *occurrence.Worker {
	return occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)})
}

// runDueFlows stands for the worker's Run, which a service calls once.
func runDueFlows(ctx context.Context, worker *occurrence.Worker) {
	_, err := worker.RunDue(ctx)
	panicOn(err)
}

func panicOn(err error) {
	if err != nil {
		panic(err)
	}
}

func (o Order) reserve(ctx context.Context, tx *sqlite.Tx) (item string, err error) {
	_, err = tx.SQL.ExecContext(ctx, "UPDATE stock SET quantity = quantity - 1 WHERE item = ?", o.Item)
	return o.Item, err
}

func (o Order) release(ctx context.Context, tx *sqlite.Tx, item string) error {
	_, err := tx.SQL.ExecContext(ctx, "UPDATE stock SET quantity = quantity + 1 WHERE item = ?", item)
	return err
}

func printStock(ctx context.Context, db *sqlite.Store) {
	var quantity int
	panicOn(db.DB().QueryRowContext(ctx, "SELECT quantity FROM stock").Scan(&quantity))
	fmt.Println(quantity, "in stock")
}

// A Bank has its bookings by the reference that came with them. It would book a repeated request again.
type Bank map[string]Payment

func (b Bank) charge(order, card string) func(ctx context.Context, key string) (Payment, error) {
	return func(context.Context, string) (Payment, error) {
		if card == "expired" {
			return Payment{}, fmt.Errorf("the card has expired: %w", ErrDeclined)
		}
		fmt.Println("charged", card)
		b[order] = Payment{Order: order, Card: card}
		return b[order], nil
	}
}

func (b Bank) find(_ context.Context, key string) (Payment, bool, error) {
	payment, found := b[key]
	return payment, found, nil
}

func (b Bank) findCharge(order string) func(ctx context.Context, key string) (Payment, bool, error) {
	return func(ctx context.Context, _ string) (Payment, bool, error) { return b.find(ctx, order) }
}

func (b Bank) refund(_ context.Context, _ string, payment Payment) error {
	fmt.Println("refunded", payment.Card)
	b["refund/"+payment.Order] = payment
	return nil
}

func (b Bank) findRefund(order string) func(ctx context.Context, key string) (bool, error) {
	return func(context.Context, string) (bool, error) {
		_, found := b["refund/"+order]
		return found, nil
	}
}

type Carrier struct{}

func (Carrier) ship(item string, payment Payment) func(ctx context.Context, key string) (Label, error) {
	return func(context.Context, string) (Label, error) {
		return Label{Text: item + ", paid with " + payment.Card}, nil
	}
}

// printStep returns the function of a step that prints a text.
func printStep(text string) func(ctx context.Context, key string) (bool, error) {
	return func(context.Context, string) (bool, error) {
		fmt.Println(text)
		return true, nil
	}
}
