package main

import (
	"context"
	"errors"
	"time"

	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/sqlite"
)

// An Order is the input of a checkout.
type Order struct {
	ID           string
	Item         string
	Cents        int
	Card, Backup string
}

var (
	checkout = flow.Define[Order, Label]("checkout", flow.Options{Strict: true})
	settled  = flow.NewSignal[Settlement]("settled")

	errSoldOut  = flow.NewError("sold out")
	errDeclined = flow.NewError("declined")
	errTooHeavy = flow.NewError("too heavy")
)

func handleCheckouts(worker *occurrence.Worker, db *sqlite.Store, bank *bank, carrier *carrier) {
	checkout.Handle(worker, func(f *flow.Run, order Order) (Label, error) {
		item, err := flow.Tx(f, db, "reserve", order.reserve, flow.UndoTx(order.release))
		if err != nil {
			return Label{}, err
		}
		refund := flow.Undo(bank.refund, bank.findRefund(order))
		payment, err := flow.Call(f, "charge", bank.charge(order, order.Card), bank.findCharge(order), refund)
		if errors.Is(err, errDeclined) { // stored, so the same in every run
			payment, err = flow.Call(f, "charge-backup", bank.charge(order, order.Backup), bank.findCharge(order), refund)
		}
		if err != nil {
			return Label{}, err // the stock is released
		}
		if _, err := settled.AwaitOnly(f, "settlement", 7*24*time.Hour); err != nil { // a later or second one is refused
			return Label{}, err // the payment is refunded, and the stock released
		}
		return flow.Step(f, "ship", carrier.ship(item, payment), flow.Irreversible)
	})
}

func (o Order) reserve(ctx context.Context, tx *sqlite.Tx) (item string, err error) {
	updated, err := tx.SQL.ExecContext(ctx, "UPDATE stock SET available = available - 1 WHERE item = ? AND available > 0", o.Item)
	if err != nil {
		return "", err
	}
	rows, err := updated.RowsAffected()
	if err == nil && rows == 0 {
		return "", errSoldOut
	}
	return o.Item, err
}

func (Order) release(ctx context.Context, tx *sqlite.Tx, item string) error {
	_, err := tx.SQL.ExecContext(ctx, "UPDATE stock SET available = available + 1 WHERE item = ?", item)
	return err
}
