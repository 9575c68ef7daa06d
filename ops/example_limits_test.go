package ops_test

import (
	"context"
	"fmt"
	"log"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store/memory"
)

func ExampleReadNamedLimits() {
	ctx := context.Background()
	db := memory.New()
	endpoint := occurrence.NewLimit("endpoint", occurrence.LimitOptions{Concurrency: 2, PerKey: true})
	webhook := occurrence.Define[string]("webhook", occurrence.JobOptions{Limits: []*occurrence.Limit{endpoint}})
	worker := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{})
	webhook.Handle(worker, func(context.Context, string, occurrence.Claimed) error { return nil })
	if _, err := worker.RunDue(ctx); err != nil { // a worker stores its limits
		log.Fatal(err)
	}

	key := countersign.NewSubject("limit", "default", "endpoint", "shop.example")
	_, err := ops.ChangeLimits(ctx, db, ops.LimitsChange{Subject: key, Concurrency: 10, Operator: "ann", Reason: "their server can take more"})
	if err != nil {
		log.Fatal(err)
	}

	limits, err := ops.ReadNamedLimits(ctx, db, "")
	if err != nil {
		log.Fatal(err)
	}
	for _, limit := range limits {
		fmt.Println(limit.Name, limit.Kinds, limit.Concurrency, limit.ConcurrencyFrom)
		for _, key := range limit.Keys {
			fmt.Println(key.Key, key.Concurrency, key.ConcurrencyFrom)
		}
	}
	// Output:
	// endpoint [webhook] 2 code
	// shop.example 10 override
}
