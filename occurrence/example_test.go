package occurrence_test

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/trigger"
)

type invoice struct {
	Order string `json:"order"`
	Cents int    `json:"cents"`
}

// Follow-up work is recorded in the transaction that it belongs to. A worker does it after the commit.
func Example() {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	db := memory.New() // or sqlite.Open, postgres.Open, mongo.Open: then tx has your own rows, too

	err := db.InTx(ctx, func(ctx context.Context, tx *memory.Tx) error {
		return tx.Record(ctx, "send-invoice", "order-42", invoice{"order-42", 1999})
	})
	fmt.Println("recorded:", err)

	w := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{})
	occurrence.Handle(w, "send-invoice", func(_ context.Context, i invoice, o occurrence.Claimed) error {
		fmt.Println("sent:", i.Order, i.Cents, "attempt", o.Attempt)
		stop() // only for this example
		return nil
	})
	fmt.Println("worker:", w.Run(ctx))
	// Output:
	// recorded: <nil>
	// sent: order-42 1999 attempt 1
	// worker: context canceled
}

// An effect of an occurrence is recorded once, however often the occurrence is tried. Here the first try
// appends an event, but does not end. The second one gets the receipt of the first.
func ExampleClaimed_Effect() {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	db := memory.New()
	log := countersign.Namespace{EventStore: "default", Name: "default"}
	_, err := db.RegisterEventTypes(ctx, eventlog.RegisterEventTypes{EventStore: log.EventStore, Types: []eventlog.EventType{{ID: "invoice-sent", Schema: []byte(`true`)}}})
	if err != nil {
		fmt.Println(err)
		return
	}
	_ = db.InTx(ctx, func(ctx context.Context, tx *memory.Tx) error { return tx.Record(ctx, "send-invoice", "order-42", nil) })

	w := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{})
	w.Handle("send-invoice", func(ctx context.Context, o occurrence.Claimed) error {
		out, err := receipt.GetOrPropose(ctx, db, o.Effect(log, "invoice-sent"), func(context.Context) (receipt.Proposal, error) {
			return receipt.Proposal{Events: []eventlog.Event{{Type: "invoice-sent", Source: o.IdempotencyID, Content: []byte(`{}`)}}}, nil
		})
		fmt.Println("already recorded:", out.AlreadyRecorded, err)
		if !out.AlreadyRecorded {
			return occurrence.NotYet(time.Millisecond, errors.New("the mail server is busy"))
		}
		stop() // only for this example
		return nil
	})
	_ = w.Run(ctx)
	// Output:
	// already recorded: false <nil>
	// already recorded: true <nil>
}

// A handler says that trying again can't help. An operator corrects the cause, and retries the occurrence.
func Example_operator() {
	ctx := context.Background()
	db, scope := memory.New(), countersign.DefaultScope()
	_ = db.InTx(ctx, func(ctx context.Context, tx *memory.Tx) error { return tx.Record(ctx, "send-invoice", "order-42", nil) })

	corrected := false
	handleOne := func() {
		w := occurrence.NewWorker(db, scope, occurrence.WorkerOptions{})
		w.Handle("send-invoice", func(context.Context, occurrence.Claimed) error {
			if !corrected {
				return occurrence.Never(errors.New("the customer has no address"))
			}
			return nil
		})
		if _, err := w.RunDue(ctx); err != nil {
			fmt.Println(err)
		}
	}
	handleOne()
	page, err := db.ListOccurrences(ctx, occurrence.ListOccurrences{Scope: scope, State: occurrence.Quarantined})
	if err != nil || len(page.Occurrences) != 1 {
		fmt.Println("not quarantined:", err)
		return
	}
	parked := page.Occurrences[0]
	fmt.Println(parked.Trigger, parked.IdempotencyID, parked.LastError)

	corrected = true
	_, err = db.RetryQuarantined(ctx, occurrence.RetryQuarantined{Scope: scope, ID: parked.ID, Operator: "ada", Reason: "the address was added"})
	fmt.Println("retried:", err)
	handleOne()
	o, _ := db.ReadOccurrence(ctx, occurrence.ReadOccurrence{Scope: scope, ID: parked.ID})
	fmt.Println(o.State, "after a retry by", o.RetriedBy.Operator)
	// Output:
	// send-invoice order-42 the customer has no address
	// retried: <nil>
	// completed after a retry by ada
}

// All processes set the same schedule when they start. Each tick is recorded once.
func ExampleSchedule() {
	ctx := context.Background()
	db, scope := memory.New(), countersign.DefaultScope()
	_, err := db.RegisterTriggers(ctx, trigger.RegisterTriggers{EventStore: scope.EventStore, Triggers: []trigger.Trigger{{ID: "daily-report", Schema: []byte(`true`)}}})
	if err != nil {
		fmt.Println(err)
		return
	}
	err = db.SetSchedule(ctx, occurrence.SetSchedule{Scope: scope, Schedule: occurrence.Schedule{
		ID: "report", Trigger: "daily-report", Cron: "0 8 * * MON-FRI", TimeZone: "Europe/Berlin", Payload: []byte(`{"of":"sales"}`),
	}})
	fmt.Println(err) // now run a worker that handles "daily-report"
	all, _ := db.ListSchedules(ctx, scope)
	fmt.Println(all[0].ID, all[0].Cron, all[0].TimeZone)
	// Output:
	// <nil>
	// report 0 8 * * MON-FRI Europe/Berlin
}
