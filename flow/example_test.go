package flow_test

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
)

var (
	Checkout    = flow.Define[Order, Label]("checkout", flow.Options{Strict: true})
	Settled     = flow.NewSignal[Settlement]("settled")
	ErrDeclined = flow.NewError("declined")
)

func handleCheckouts(worker *occurrence.Worker, db Database, bank Payments, carrier Shipper) {
	Checkout.Handle(worker, func(f *flow.Run, order Order) (Label, error) {
		item, err := flow.Tx(f, db, "reserve", order.reserve, flow.UndoTx(order.release))
		if err != nil {
			return Label{}, err
		}
		refund := flow.Undo(bank.refund, bank.findRefund(order.ID))
		payment, err := flow.Call(f, "charge", bank.charge(order.ID, order.Card), bank.findCharge(order.ID), refund)
		if errors.Is(err, ErrDeclined) { // stored, so the same in every run
			payment, err = flow.Call(f, "charge-backup", bank.charge(order.ID, order.Backup), bank.findCharge(order.ID), refund)
		}
		if err != nil {
			return Label{}, err // the stock is released
		}
		if _, err := Settled.AwaitOnly(f, "settlement", 7*24*time.Hour); err != nil {
			return Label{}, err // the payment is refunded, and the stock released
		}
		return flow.Step(f, "ship", carrier.ship(item, payment), flow.Irreversible)
	})
}

func startCheckout(ctx context.Context, db occurrence.Recorder, order Order) error {
	_, err := Checkout.Start(ctx, db, order, &occurrence.RecordOptions{ID: order.ID}) // or with tx, beside your own rows
	return err
}

// The first card is declined. The handler runs twice, and the backup card is charged once.
func Example() {
	ctx := context.Background()
	db, remove := openShop(ctx)
	defer remove()
	worker := newQuietWorker(db)
	handleCheckouts(worker, db, Bank{}, Carrier{})

	order := Order{ID: "order-42", Item: "book", Card: "expired", Backup: "visa"}
	panicOn(startCheckout(ctx, db, order))
	runDueFlows(ctx, worker)

	_, err := Settled.SendOnce(ctx, db, Checkout.Ref(order.ID), "event-1", Settlement{Reference: "s-1"}) // when the bank's webhook comes
	panicOn(err)
	runDueFlows(ctx, worker)

	label, err := Checkout.Ref(order.ID).Wait(ctx, db) // in any process
	fmt.Println(label.Text, err)
	printStock(ctx, db)
	// Output:
	// charged visa
	// book, paid with visa <nil>
	// 9 in stock
}
