package ack_test

import (
	"context"
	"fmt"
	"log"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/memory"
)

// A gate handles the jobs of a kind, at most eight at a time in all processes.
func ExampleJobsOf() {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	db := memory.New()
	type Charge struct{ Cents int }
	chargeRide := occurrence.Define[Charge]("charge-ride", occurrence.JobOptions{Concurrency: 8})
	if _, err := chargeRide.Record(ctx, db, Charge{Cents: 250}, nil); err != nil {
		log.Fatal(err)
	}

	gate, err := ack.NewGate(db, ack.Contract{
		Version: 1, OperationScope: "rides/charges", Effect: ack.ExternalWithoutLookup, Confirms: true,
		RequiredEffect: "the rider is charged once", EvidenceSource: "the bank's statement", Reviewer: "the billing team",
		Retry: ack.RetryPolicy{AttemptLimit: 5}, Retention: ack.Retention{Redelivery: 24 * time.Hour},
	}, ack.Options{})
	if err != nil {
		log.Fatal(err)
	}
	_ = gate.Run(ctx, ack.JobsOf(db, countersign.DefaultScope(), chargeRide), func(_ context.Context, a *ack.Attempt) (ack.Evidence, error) {
		defer stop()
		fmt.Printf("charged %s\n", a.Payload)
		return ack.Evidence{ID: "debit-1"}, nil
	})
	// Output: charged {"Cents":250}
}
