package ops_test

import (
	"context"
	"fmt"
	"log"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store/memory"
)

func ExampleEraseDataSubject() {
	ctx := context.Background()
	db := memory.New()
	type Order struct{ ID, Customer, Street string }
	sendInvoice := occurrence.Define[Order]("send-invoice", occurrence.JobOptions{})
	order := Order{ID: "order-42", Customer: "customer-7", Street: "Main Street 1"}
	message := once.Message{Handler: "place-order", ID: "9f2c41"}

	_, err := once.Do(ctx, db, message, func(ctx context.Context, tx *memory.Tx) (Order, error) {
		countersign.SetDataSubject(ctx, order.Customer) // the answer, the job, and all that they cause
		_, err := sendInvoice.Record(ctx, tx, order, &occurrence.RecordOptions{ID: order.ID})
		return order, err
	})
	if err != nil {
		log.Fatal(err)
	}

	decision := ops.Decision{Operator: "ann", Reason: "request 17"}
	outcome, err := ops.EraseDataSubject(ctx, db, decision, "customer-7", nil)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(outcome.IsComplete, outcome.Erased.Answers, outcome.Erased.Jobs)
	// Output: true 1 1
}

func ExampleEraseDataSubject_context() {
	ctx := context.Background()
	db := memory.New()
	sendReminder := occurrence.Define[string]("send-reminder", occurrence.JobOptions{})

	ctx = countersign.WithDataSubject(ctx, "customer-7")
	_, err := sendReminder.Record(ctx, db, "ann@example.com", &occurrence.RecordOptions{ID: "order-42"})
	if err != nil {
		log.Fatal(err)
	}

	preview, err := ops.EraseDataSubject(ctx, db, ops.Decision{DryRun: true}, "customer-7", nil)
	fmt.Println(preview.Erased.Jobs, err)
	// Output: 1 <nil>
}
