package flow_test

import (
	"context"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/memory"
)

// The handler runs twice, and the welcome mail is sent once.
func ExampleSleep() {
	ctx := context.Background()
	db := memory.New()
	worker := newQuietWorker(db)
	onboarding := flow.Define[string, bool]("onboarding", flow.Options{})
	onboarding.Handle(worker, func(f *flow.Run, user string) (bool, error) {
		if _, err := flow.Step(f, "welcome", printStep("welcome, "+user)); err != nil {
			return false, err
		}
		if err := flow.Sleep(f, "pause", 3*24*time.Hour); err != nil {
			return false, err
		}
		return flow.Step(f, "tips", printStep("some tips for "+user))
	})

	ref, err := onboarding.Start(ctx, db, "ann", nil)
	panicOn(err)
	runDueFlows(ctx, worker)

	// An operator can end a sleep early. In a test, move the clock of package countersigntest instead.
	queue := countersign.DefaultScope()
	_, err = db.WakeOccurrence(ctx, occurrence.WakeOccurrence{Scope: queue, ID: occurrence.ID(queue, onboarding.Trigger(), ref.ID())})
	panicOn(err)
	runDueFlows(ctx, worker)
	// Output:
	// welcome, ann
	// some tips for ann
}
