package ops_test

import (
	"context"
	"fmt"
	"log"

	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store/memory"
)

func ExampleListActs() {
	ctx := context.Background()
	db := memory.New()
	invoice := occurrence.Define[string]("send-invoice", occurrence.JobOptions{})
	for _, order := range []string{"order-1", "order-2"} {
		job, err := invoice.Record(ctx, db, order, &occurrence.RecordOptions{ID: order})
		if err != nil {
			log.Fatal(err)
		}
		if _, err := db.CancelOccurrence(ctx, occurrence.CancelOccurrence{ID: job.ID, Operator: "ann", Reason: "a test order"}); err != nil {
			log.Fatal(err)
		}
	}

	filter := ops.ActFilter{Record: "order-2", Action: ops.Cancel}
	for {
		page, err := ops.ListActs(ctx, db, filter)
		if err != nil {
			log.Fatal(err)
		}
		for _, act := range page.Acts {
			fmt.Printf("%s has cancelled %s: %s\n", act.Operator, act.Title, act.Reason)
		}
		if filter.After = page.Next; filter.After == "" { // also an empty page can have a next one
			break
		}
	}
	// Output: ann has cancelled send-invoice order-2: a test order
}
