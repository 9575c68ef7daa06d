package occurrence_test

import (
	"context"
	"fmt"
	"log"

	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/memory"
)

func ExampleOccurrence_AllAttempts() {
	ctx := context.Background()
	db := memory.New()
	check := func(_ any, err error) {
		if err != nil {
			log.Fatal(err)
		}
	}
	check(occurrence.Define[int]("send-invoice", occurrence.JobOptions{}).Record(ctx, db, 4711, nil))

	claimed, err := db.ClaimOccurrences(ctx, occurrence.ClaimOccurrences{Worker: "w"})
	check(claimed, err)
	check(db.FailOccurrence(ctx, occurrence.FailOccurrence{Lease: claimed[0].Lease, Error: "bad template", Never: true}))
	check(db.RetryQuarantined(ctx, occurrence.RetryQuarantined{ID: claimed[0].ID, Operator: "ann", Reason: "fixed"}))
	check(db.ClaimOccurrences(ctx, occurrence.ClaimOccurrences{Worker: "w"}))

	job, err := db.ReadOccurrence(ctx, occurrence.ReadOccurrence{ID: claimed[0].ID})
	check(job, err)
	all, isExact := job.AllAttempts()
	fmt.Println(job.Attempt, all, isExact)
	// Output: 1 2 true
}
