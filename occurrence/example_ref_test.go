package occurrence_test

import (
	"context"
	"fmt"
	"log"
	"time"

	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/memory"
)

// A reminder is recorded with the order's id, and cancelled in the transaction of the payment.
func ExampleJob_Ref() {
	ctx := context.Background()
	db := memory.New()
	remind := occurrence.Define[invoice]("remind", occurrence.JobOptions{})
	_, err := remind.Record(ctx, db, invoice{"order-42", 1999}, &occurrence.RecordOptions{ID: "order-42", Delay: 72 * time.Hour})
	if err != nil {
		log.Fatal(err)
	}

	err = db.InTx(ctx, func(ctx context.Context, tx *memory.Tx) error {
		return remind.Ref("order-42").Cancel(ctx, tx, "the order was paid")
	})
	if err != nil {
		log.Fatal(err)
	}

	job, err := remind.Ref("order-42").Read(ctx, db)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(job.State, job.Payload.Cents, job.CancelledBy.Reason)
	// Output: cancelled 1999 the order was paid
}
