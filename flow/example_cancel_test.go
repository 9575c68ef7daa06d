package flow_test

import (
	"context"
	"errors"
	"fmt"

	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
)

// The flow is cancelled while it waits for its settlement. Its steps are undone in reverse order.
func ExampleRef_Cancel() {
	ctx := context.Background()
	db, remove := openShop(ctx)
	defer remove()
	worker := newQuietWorker(db)
	handleCheckouts(worker, db, Bank{}, Carrier{})
	order := Order{ID: "order-42", Item: "book", Card: "visa"}
	ref, err := Checkout.Start(ctx, db, order, &occurrence.RecordOptions{ID: order.ID})
	panicOn(err)
	runDueFlows(ctx, worker)

	err = Checkout.Ref(order.ID).Cancel(ctx, db, "the customer has changed their mind")
	panicOn(err)
	runDueFlows(ctx, worker)

	_, err = ref.Wait(ctx, db)
	fmt.Println(errors.Is(err, flow.ErrCancelled))
	printStock(ctx, db)
	// Output:
	// charged visa
	// refunded visa
	// true
	// 10 in stock
}

// A request has taken a room, and has started a flow. The room is freed even if the flow never runs.
func ExampleFlow_OnGiveUp() {
	ctx := context.Background()
	db, remove := openShop(ctx)
	defer remove()
	worker := newQuietWorker(db)
	type Booking struct{ ID, Room string }
	freeRoom := func(_ context.Context, room, booking string) error {
		fmt.Println("room", room, "is free of", booking)
		return nil
	}

	stay := flow.Define[Booking, struct{}]("stay", flow.Options{GivesUp: true})
	stay.OnGiveUp(worker, func(ctx context.Context, b Booking, _ occurrence.Claimed, _ error) error {
		return freeRoom(ctx, b.Room, b.ID) // does nothing unless this booking still has the room
	})

	ref, err := stay.Start(ctx, db, Booking{ID: "booking-1", Room: "12"}, nil)
	panicOn(err)
	panicOn(ref.Cancel(ctx, db, "the guest has changed their plans"))
	runDueFlows(ctx, worker)
	// Output:
	// room 12 is free of booking-1
}
