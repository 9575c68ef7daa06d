package flow_test

import (
	"context"
	"fmt"
	"log"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/memory"
)

// Each shop has two of these flows running at a time. A child counts for its parent's shop, unless it gets a key of its own.
func ExampleFlow_WithLimitKey() {
	type Catalogue struct{ Shop, Supplier string }
	perShop := occurrence.NewLimit("shop", occurrence.LimitOptions{Concurrency: 2, PerKey: true})
	options := flow.Options{Limits: []*occurrence.Limit{perShop}}
	importing := flow.Define[Catalogue, string]("import", options).WithLimitKey(func(c Catalogue) string { return c.Shop })
	download := flow.Define[string, string]("download", options)

	ctx := context.Background()
	db := memory.New()
	worker := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{})
	importing.Handle(worker, func(f *flow.Run, c Catalogue) (string, error) {
		child, err := download.StartChild(f, "prices", "prices.csv", flow.LimitKey(c.Supplier))
		if err != nil {
			return "", err
		}
		return child.Wait(f, "downloaded")
	})
	download.Handle(worker, func(_ *flow.Run, file string) (string, error) { return file, nil })

	if _, err := importing.Start(ctx, db, Catalogue{Shop: "acme", Supplier: "bolt"}, nil); err != nil {
		log.Fatal(err)
	}
	handled, err := worker.RunDue(ctx)
	if err != nil {
		log.Fatal(err)
	}
	for _, done := range handled.Done {
		fmt.Println(done.LimitKey)
	}
	// Output:
	// bolt
	// acme
}
