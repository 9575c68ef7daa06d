package occurrence_test

import (
	"context"
	"fmt"
	"log"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/memory"
)

// A tenant keeps its own concurrency through a deployment, until it is reset.
func ExampleConfigure_tenant() {
	ctx := context.Background()
	db := memory.New()
	acme := countersign.Namespace{EventStore: "shop", Name: "acme"}.Scope()
	check := func(err error) {
		if err != nil {
			log.Fatal(err)
		}
	}
	deploy := func(concurrency int) {
		webhook := occurrence.Define[int]("webhook", occurrence.JobOptions{Concurrency: concurrency})
		worker := occurrence.NewWorker(db, countersign.Scope{EventStore: "shop"}, occurrence.WorkerOptions{})
		webhook.Handle(worker, func(context.Context, int, occurrence.Claimed) error { return nil })
		_, err := webhook.Record(ctx, db, 1, &occurrence.RecordOptions{Scope: acme})
		check(err)
		_, err = worker.RunDue(ctx)
		check(err)
		queue, err := db.ReadQueue(ctx, acme)
		check(err)
		fmt.Println("code:", concurrency, "acme:", queue[0].Settings.LiveLeases)
	}

	check(occurrence.Configure(ctx, db, occurrence.ConfigureTrigger{Scope: acme, Trigger: "webhook", LiveLeases: 1}))
	deploy(4)
	deploy(8)
	check(occurrence.Configure(ctx, db, occurrence.ConfigureTrigger{Scope: acme, Trigger: "webhook", Reset: true}))
	deploy(8)
	// Output:
	// code: 4 acme: 1
	// code: 8 acme: 1
	// code: 8 acme: 8
}
