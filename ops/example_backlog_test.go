package ops_test

import (
	"context"
	"fmt"
	"log"
	"time"

	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store/memory"
)

// The backlog tells whether you need more workers. A job for tomorrow is no part of it.
func ExamplePlace_Backlog() {
	ctx := context.Background()
	db := memory.New()
	defer func() { _ = db.Close() }()
	remind := occurrence.Define[string]("remind", occurrence.JobOptions{})
	for _, delay := range []time.Duration{0, 0, 24 * time.Hour} {
		if _, err := remind.Record(ctx, db, "ann", &occurrence.RecordOptions{Delay: delay}); err != nil {
			log.Fatal(err)
		}
	}

	overview, err := ops.ReadOverview(ctx, db)
	if err != nil {
		log.Fatal(err)
	}
	for _, p := range overview.Places {
		fmt.Println(p.Name, p.Backlog())
	}
	// Output: remind 2
}
