package ops_test

import (
	"context"
	"fmt"
	"log"

	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store/memory"
)

// Begin with an empty cursor, and go on until Next is empty, because a page can be short or empty.
func ExampleList_pages() {
	ctx := context.Background()
	db := memory.New()
	sendInvoice := occurrence.Define[string]("send-invoice", occurrence.JobOptions{})
	if _, err := sendInvoice.RecordAll(ctx, db, []string{"order-41", "order-42", "order-43"}, nil); err != nil {
		log.Fatal(err)
	}

	filter := ops.Filter{Name: sendInvoice.Trigger(), State: occurrence.Waiting, Limit: 2}
	counts, err := ops.Count(ctx, db, filter) // of each state, such as "waiting", "running" and "quarantined"
	if err != nil {
		log.Fatal(err)
	}
	for _, c := range counts {
		if c.State == "waiting" {
			fmt.Println(c.Count, "are waiting")
		}
	}
	for {
		page, err := ops.List(ctx, db, filter)
		if err != nil {
			log.Fatal(err)
		}
		for _, item := range page.Items {
			job, err := sendInvoice.Ref(item.OwnID).Read(ctx, db) // has the typed payload
			fmt.Println(job.Payload, err)
		}
		if page.Next == "" {
			break
		}
		filter.After = page.Next
	}
	// Output:
	// 3 are waiting
	// order-41 <nil>
	// order-42 <nil>
	// order-43 <nil>
}
