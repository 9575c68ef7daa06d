package flow_test

import (
	"context"
	"fmt"

	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/memory"
)

var (
	Application = flow.Define[string, bool]("application", flow.Options{})
	Approved    = flow.NewSignal[bool]("approved")
)

// startWithOldCode leaves an application that the first version of the handler has taken as far as its wait.
func startWithOldCode(ctx context.Context, db *memory.Store, id string) {
	worker := newQuietWorker(db)
	Application.Handle(worker, func(f *flow.Run, name string) (bool, error) {
		if _, err := flow.Step(f, "fax", printStep("fax for "+name)); err != nil {
			return false, err
		}
		return Approved.Await(f, "approval", 0)
	})
	_, err := Application.Start(ctx, db, id, &occurrence.RecordOptions{ID: id})
	panicOn(err)
	runDueFlows(ctx, worker)
}

// The new code sends a mail in place of a fax. The flow that has sent its fax gets no mail, and completes.
func ExampleSince() {
	ctx := context.Background()
	db := memory.New()
	startWithOldCode(ctx, db, "ann")

	worker := newQuietWorker(db)
	Application.Handle(worker, func(f *flow.Run, name string) (_ bool, err error) {
		if flow.Since(f, "mail-instead-of-fax") {
			_, err = flow.Step(f, "mail", printStep("mail for "+name))
		} else {
			_, err = flow.Step(f, "fax", printStep("fax for "+name)) // delete it when the old flows have ended
		}
		if err != nil {
			return false, err
		}
		return Approved.Await(f, "approval", 0)
	})

	_, err := Application.Start(ctx, db, "bob", nil)
	panicOn(err)
	panicOn(Approved.Send(ctx, db, Application.Ref("ann"), true))
	runDueFlows(ctx, worker)
	fmt.Println(Application.Ref("ann").Wait(ctx, db))
	// Output:
	// fax for ann
	// mail for bob
	// true <nil>
}

// The new code sends no fax. The flow that has sent one passes over that step.
func ExampleRemoved() {
	ctx := context.Background()
	db := memory.New()
	startWithOldCode(ctx, db, "ann")

	worker := newQuietWorker(db)
	Application.Handle(worker, func(f *flow.Run, _ string) (bool, error) {
		flow.Removed(f, "fax")
		return Approved.Await(f, "approval", 0)
	})

	panicOn(Approved.Send(ctx, db, Application.Ref("ann"), true))
	runDueFlows(ctx, worker)
	fmt.Println(Application.Ref("ann").Wait(ctx, db))
	// Output:
	// fax for ann
	// true <nil>
}

// The new code has renamed a step. Check says so before it is deployed, and runs no step.
func ExampleCheck() {
	ctx := context.Background()
	db := memory.New()
	startWithOldCode(ctx, db, "ann")

	worker := newQuietWorker(db)
	Application.Handle(worker, func(f *flow.Run, name string) (bool, error) {
		if _, err := flow.Step(f, "send-fax", printStep("fax for "+name)); err != nil {
			return false, err
		}
		return Approved.Await(f, "approval", 0)
	})

	held, err := flow.Check(ctx, worker) // in place of worker.Run
	panicOn(err)
	for _, h := range held {
		fmt.Println(h.Flow, h.ID, "would be held") // h.Reason says why
	}
	// Output:
	// fax for ann
	// application ann would be held
}
