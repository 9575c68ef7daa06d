package occurrence_test

import (
	"context"
	"fmt"
	"log"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store/memory"
)

// A job fixes a price with a receipt, so that each attempt gets the same one. The receipt belongs to the job.
func ExampleClaimed_OwnEffect() {
	ctx := context.Background()
	db := memory.New()
	worker := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{})
	priceRide := occurrence.Define[string]("price-ride", occurrence.JobOptions{})
	quote := func(context.Context) (receipt.Proposal, error) { return receipt.Proposal{Response: []byte("250")}, nil }
	priceRide.Handle(worker, func(ctx context.Context, _ string, job occurrence.Claimed) error {
		_, err := receipt.GetOrPropose(ctx, db, job.OwnEffect("price"), quote)
		return err
	})

	recorded, err := priceRide.Record(ctx, db, "ride-42", nil)
	if err != nil {
		log.Fatal(err)
	}
	if _, err := worker.RunDue(ctx); err != nil {
		log.Fatal(err)
	}
	job, err := db.ReadOccurrence(ctx, occurrence.ReadOccurrence{ID: recorded.ID})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Printf("%s: %s\n", job.Receipts[0].Key.Effect, job.Receipts[0].Response)
	// Output: price: 250
}
