package ops_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine"
	"github.com/stretchr/testify/require"
)

// Retention deletes the jobs before each of an operation's requests in turn.
func TestRecordThatRetentionDeletesMeanwhileCountsAsGone(t *testing.T) {
	signed := ops.Decision{Operator: "ann", Reason: "asked"}
	ofSubject := func(d ops.Decision) func(context.Context, store.Backend, countersign.Subject) (bool, error) {
		return func(ctx context.Context, db store.Backend, _ countersign.Subject) (bool, error) {
			outcome, err := ops.EraseDataSubject(ctx, db, d, "ada", nil)
			return outcome.IsComplete || d.DryRun, err
		}
	}
	unlessUnknown := func(err error) (bool, error) {
		if _, isUnknown := errors.AsType[*ops.UnknownSubjectError](err); isUnknown {
			return true, nil
		}
		return true, err
	}
	for name, run := range map[string]func(ctx context.Context, db store.Backend, job countersign.Subject) (isDone bool, err error){
		"preview": ofSubject(ops.Decision{DryRun: true}),
		"person":  ofSubject(signed),
		"tenant": func(ctx context.Context, db store.Backend, _ countersign.Subject) (bool, error) {
			outcome, err := ops.EraseTenant(ctx, db, signed, adasHotel, nil)
			return outcome.IsComplete, err
		},
		"id": func(ctx context.Context, db store.Backend, _ countersign.Subject) (bool, error) {
			plan, err := ops.PlanErasure(ctx, db, ops.ErasureQuery{ID: "cart-7", Scan: true})
			if err != nil {
				return false, err
			}
			outcome, err := ops.EraseAll(ctx, db, signed, plan, nil)
			return outcome.IsComplete, err
		},
		"record": func(ctx context.Context, db store.Backend, job countersign.Subject) (bool, error) {
			_, err := ops.Do(ctx, db, ops.Decision{Action: ops.Erase, Subject: job, Operator: "ann", Reason: "asked"})
			return unlessUnknown(err)
		},
		"show": func(ctx context.Context, db store.Backend, job countersign.Subject) (bool, error) {
			_, err := ops.Show(ctx, db, job, ops.ShowOptions{})
			return unlessUnknown(err)
		},
	} {
		t.Run(name, func(t *testing.T) {
			for requests, isReached := 0, true; isReached; requests++ {
				s := newSubjectShop(t)
				ctx := countersign.WithTenant(s.ofAda, adasHotel)
				pay := flow.Define[int, int]("pay", flow.Options{})
				pay.Handle(s.worker, func(f *flow.Run, _ int) (int, error) { return 0, chargeWith(s.refund)(f) })
				_, err := pay.Start(ctx, s.db, 1, &occurrence.RecordOptions{LimitKey: "cart-7"})
				require.NoError(t, err)
				job, err := subjectJob.Record(ctx, s.db, "mail", &occurrence.RecordOptions{UniqueKey: "cart-7"})
				require.NoError(t, err)
				s.workAfter(0)
				s.Advance(2 * time.Hour)

				isReached = false
				interrupted := &interruptedDriver{Driver: engine.DriverOf(s.db.Store), left: requests, interrupt: func() {
					isReached = true
					s.prune()
				}}
				isDone, err := run(t.Context(), engine.New(interrupted, engine.Options{}), countersign.NewSubject(countersign.JobSubject, job.ID))
				require.NoError(t, err, requests)
				require.True(t, isDone, requests)
			}
		})
	}
}
