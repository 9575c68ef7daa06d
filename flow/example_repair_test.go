package flow_test

import (
	"context"
	"fmt"

	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/memory"
)

var Quote = flow.Define[string, int]("quote", flow.Options{})

// A bug has stored a wrong price in a flow that now waits for its approval. The corrected code computes the price again
// after that wait.
func ExampleSince_repair() {
	ctx := context.Background()
	db := memory.New()
	old := newQuietWorker(db)
	Quote.Handle(old, func(f *flow.Run, _ string) (int, error) {
		price, err := flow.Step(f, "price", func(context.Context, string) (int, error) { return 0, nil })
		if err != nil {
			return 0, err
		}
		_, err = Approved.Await(f, "approval", 0)
		return price, err
	})
	ref, err := Quote.Start(ctx, db, "lamp", &occurrence.RecordOptions{ID: "quote-1"})
	panicOn(err)
	runDueFlows(ctx, old)

	readPrice := func(context.Context, string) (int, error) { return 1900, nil }
	corrected := newQuietWorker(db)
	Quote.Handle(corrected, func(f *flow.Run, _ string) (int, error) {
		price, err := flow.Step(f, "price", readPrice) // an old flow gets its stored 0
		if err != nil {
			return 0, err
		}
		if _, err := Approved.Await(f, "approval", 0); err != nil {
			return 0, err
		}
		if flow.Since(f, "correct-price") {
			price, err = flow.Step(f, "price-again", readPrice)
		}
		return price, err
	})
	panicOn(Approved.Send(ctx, db, ref, true))
	runDueFlows(ctx, corrected)
	fmt.Println(ref.Wait(ctx, db))
	// Output: 1900 <nil>
}
