package flow_test

import (
	"context"
	"fmt"

	"github.com/countersign/countersign/occurrence"
)

// A page that shows an order asks for the result, and does not wait for it.
func ExampleRef_Result() {
	ctx := context.Background()
	db, remove := openShop(ctx)
	defer remove()
	worker := newQuietWorker(db)
	handleCheckouts(worker, db, Bank{}, Carrier{})
	order := Order{ID: "order-42", Item: "book", Card: "visa"}
	ref, err := Checkout.Start(ctx, db, order, &occurrence.RecordOptions{ID: order.ID})
	panicOn(err)
	show := func() {
		label, hasEnded, err := Checkout.Ref(order.ID).Result(ctx, db)
		fmt.Printf("%q %t %v\n", label.Text, hasEnded, err)
	}

	runDueFlows(ctx, worker)
	show()
	panicOn(Settled.Send(ctx, db, ref, Settlement{}))
	runDueFlows(ctx, worker)
	show()
	// Output:
	// charged visa
	// "" false <nil>
	// "book, paid with visa" true <nil>
}
