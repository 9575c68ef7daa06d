package occurrence_test

import (
	"context"
	"fmt"
	"log"
	"time"

	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/memory"
)

// A document changes every 40 seconds. Each change postpones its job by a minute, but not beyond two minutes after the first one.
func ExampleJob_Record_maxDelay() {
	ctx := context.Background()
	clock := &settableClock{time.Date(2027, 1, 4, 12, 0, 0, 0, time.UTC)}
	db := memory.OpenWith(memory.NewMedium(), &memory.Options{Clock: clock})
	reindex := occurrence.Define[string]("reindex", occurrence.JobOptions{})
	for range 3 {
		recorded, err := reindex.Record(ctx, db, "doc-7", &occurrence.RecordOptions{
			UniqueKey: "doc-7", Replace: true, Delay: time.Minute, MaxDelay: 2 * time.Minute,
		})
		if err != nil {
			log.Fatal(err)
		}
		job, err := db.ReadOccurrence(ctx, occurrence.ReadOccurrence{ID: recorded.ID})
		if err != nil {
			log.Fatal(err)
		}
		fmt.Println("due at", job.DueAt.Format(time.TimeOnly))
		clock.now = clock.now.Add(40 * time.Second)
	}
	// Output:
	// due at 12:01:00
	// due at 12:01:40
	// due at 12:02:00
}
