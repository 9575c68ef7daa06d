package flow_test

import (
	"context"
	"errors"
	"fmt"

	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/sqlite"
)

// The webhook comes before the flow waits for it, and it comes twice. Another one comes after the flow has ended.
func ExampleSignal_Send() {
	ctx := context.Background()
	db, remove := openShop(ctx)
	defer remove()
	worker := newQuietWorker(db)
	handleCheckouts(worker, db, Bank{}, Carrier{})
	order := Order{ID: "order-42", Item: "book", Card: "visa"}
	ref, err := Checkout.Start(ctx, db, order, &occurrence.RecordOptions{ID: order.ID})
	panicOn(err)

	webhook := func(eventID string, settlement Settlement) {
		answer, err := once.Do(ctx, db, once.Message{Handler: "bank-webhook", ID: eventID, PublishedNow: true}, func(ctx context.Context, tx *sqlite.Tx) (string, error) {
			err := Settled.Send(ctx, tx, Checkout.Ref(order.ID), settlement)
			if _, isLate := errors.AsType[*flow.TooLateError](err); isLate {
				return "ignored", nil // another delivery would not help
			}
			return "accepted", err
		})
		fmt.Println(eventID, answer, err)
	}
	webhook("event-1", Settlement{Reference: "s-1"})
	webhook("event-1", Settlement{Reference: "s-1"})
	runDueFlows(ctx, worker)
	fmt.Println(ref.Wait(ctx, db))
	webhook("event-2", Settlement{Reference: "s-2"})
	// Output:
	// event-1 accepted <nil>
	// event-1 accepted <nil>
	// charged visa
	// {book, paid with visa} <nil>
	// event-2 ignored <nil>
}
