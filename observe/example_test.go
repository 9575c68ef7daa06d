package observe_test

import (
	"context"
	"fmt"
	"log"

	"github.com/countersign/countersign/observe"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/memory"
)

// A monitor reports how many jobs of each kind wait.
func Example() {
	ctx := context.Background()
	db := memory.New() // or sqlite.Open, postgres.Open, mongo.Open
	sendInvoice := occurrence.Define[string]("send-invoice", occurrence.JobOptions{})
	if _, err := sendInvoice.Record(ctx, db, "order-42", nil); err != nil {
		log.Fatal(err)
	}

	monitor := observe.New(db, observe.Options{})
	status, err := monitor.Status(ctx)
	for attempt := 0; err != nil && attempt < 300; attempt++ { // Status waits only a second for the first read
		status, err = monitor.Status(ctx)
	}
	if err != nil {
		log.Fatal(err)
	}
	for _, jobs := range status.Jobs {
		fmt.Println(jobs.Trigger, "waiting:", jobs.Counts[occurrence.Waiting])
	}
	// Output: send-invoice waiting: 1
}
