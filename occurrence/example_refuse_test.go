package occurrence_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"log/slog"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/memory"
)

// A refusal rolls the transaction back, and quarantines the job without further attempts.
func ExampleHandleTx_refuse() {
	ctx := context.Background()
	db := memory.New()
	quiet := occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)}
	w := occurrence.NewWorker(db, countersign.DefaultScope(), quiet)
	occurrence.HandleTx(sendInvoice, w, db, func(context.Context, *memory.Tx, invoice, occurrence.Claimed) error {
		return once.Refuse(errors.New("the order does not exist"))
	})
	if _, err := sendInvoice.Record(ctx, db, invoice{"order-42", 1999}, &occurrence.RecordOptions{ID: "order-42"}); err != nil {
		log.Fatal(err)
	}
	if _, err := w.RunDue(ctx); err != nil {
		log.Fatal(err)
	}
	job, err := sendInvoice.Ref("order-42").Read(ctx, db)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(job.State, "in attempt", job.Attempt, "because", job.LastError)
	// Output: quarantined in attempt 1 because the order does not exist
}
