package flow_test

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/sqlite"
)

var Refund = occurrence.Define[Settlement]("refund", occurrence.JobOptions{})

type Event struct {
	ID        string
	CreatedAt time.Time // by the bank's clock
}

func receiveSettlement(ctx context.Context, db Database, event Event, order Order, settlement Settlement) (string, error) {
	message := once.Message{Handler: "bank-webhook", ID: event.ID, PublishedAt: event.CreatedAt}
	answer, err := once.Do(ctx, db, message, func(ctx context.Context, tx *sqlite.Tx) (string, error) {
		_, err := Settled.SendOnce(ctx, tx, Checkout.Ref(order.ID), event.ID, settlement)
		if _, isLate := errors.AsType[*flow.TooLateError](err); isLate {
			_, err = Refund.Record(ctx, tx, settlement, &occurrence.RecordOptions{ID: event.ID})
			return "too late", err
		}
		return "accepted", err
	})
	return answer, err
}

// The bank delivers its first event twice, and then reports a second payment for the same order. That one is refunded.
func ExampleSignal_AwaitOnly() {
	ctx := context.Background()
	db, remove := openShop(ctx)
	defer remove()
	worker := newQuietWorker(db)
	Checkout.Handle(worker, func(f *flow.Run, order Order) (Label, error) {
		settlement, err := Settled.AwaitOnly(f, "settlement", 7*24*time.Hour) // a later or second one is refused
		return Label{Text: order.Item + ", paid with " + settlement.Reference}, err
	})
	Refund.Handle(worker, func(_ context.Context, settlement Settlement, _ occurrence.Claimed) error {
		fmt.Println("refunded", settlement.Reference)
		return nil
	})
	order := Order{ID: "order-42", Item: "book"}
	ref, err := Checkout.Start(ctx, db, order, &occurrence.RecordOptions{ID: order.ID})
	panicOn(err)
	runDueFlows(ctx, worker)

	createdAt := time.Now()
	webhook := func(event Event, settlement Settlement) {
		event.CreatedAt = createdAt
		answer, err := receiveSettlement(ctx, db, event, order, settlement)
		fmt.Println(event.ID, answer, err)
	}
	webhook(Event{ID: "event-1"}, Settlement{Reference: "s-1"})
	webhook(Event{ID: "event-1"}, Settlement{Reference: "s-1"})
	webhook(Event{ID: "event-2"}, Settlement{Reference: "s-2"})
	runDueFlows(ctx, worker)
	fmt.Println(ref.Wait(ctx, db))
	// Output:
	// event-1 accepted <nil>
	// event-1 accepted <nil>
	// event-2 too late <nil>
	// refunded s-2
	// {book, paid with s-1} <nil>
}
