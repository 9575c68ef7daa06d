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
