package flow_test

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/memory"
)

// Both cards are declined. The handler returns that final error, so the flow fails and its reservation is undone.
func ExampleNewError() {
	ctx := context.Background()
	db, remove := openShop(ctx)
	defer remove()
	worker := newQuietWorker(db)
	handleCheckouts(worker, db, Bank{}, Carrier{})

	order := Order{ID: "order-42", Item: "book", Card: "expired", Backup: "expired"}
	ref, err := Checkout.Start(ctx, db, order, &occurrence.RecordOptions{ID: order.ID})
	panicOn(err)
	runDueFlows(ctx, worker)

	_, err = ref.Wait(ctx, db)
	fmt.Println(errors.Is(err, ErrDeclined), err)
	printStock(ctx, db)
	// Output:
	// true the card has expired: declined
	// 10 in stock
}

// The flow can do without its mail, so it goes on when the attempts are used up.
func Example_optional() {
	ctx := context.Background()
	db := memory.New()
	worker := newQuietWorker(db)
	sendMail := func(context.Context, string) (bool, error) { return false, errors.New("the mail server is down") }
	signUp := flow.Define[string, string]("sign-up", flow.Options{})
	signUp.Handle(worker, func(f *flow.Run, user string) (string, error) {
		_, err := flow.Step(f, "mail", sendMail, flow.Optional, flow.Attempts(1), flow.Timeout(10*time.Second))
		if err != nil && !errors.Is(err, flow.ErrAttemptsUsedUp) {
			return "", err
		}
		return "welcome, " + user, nil
	})

	ref, err := signUp.Start(ctx, db, "ann", nil)
	panicOn(err)
	runDueFlows(ctx, worker)
	fmt.Println(ref.Wait(ctx, db))
	// Output: welcome, ann <nil>
}
