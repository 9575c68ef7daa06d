package jobs

import (
	"context"
	"errors"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/storetest/internal/sample"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// CallCases are about the calls of a job to other systems.
var CallCases = []suite.Case{
	{Group: "steps", Name: "a_call_in_doubt_waits_for_an_operator", Needs: []suite.Need{suite.NeedQueues, suite.NeedReceipts, suite.NeedLedger}, Run: resolveCalls},
	{Group: "steps", Name: "a_call_outlives_its_worker", Needs: []suite.Need{suite.NeedJobs, suite.NeedReceipts, suite.NeedLedger}, Run: takeCallsOver},
	{Group: "steps", Name: "a_call_in_doubt_outlives_its_job", Needs: []suite.Need{suite.NeedQueues, suite.NeedReceipts, suite.NeedLedger, suite.NeedRetention}, Run: keepCallsInDoubt},
}

var errLostAnswer = errors.New("timeout")

// counting returns a call that counts its runs, and ends with an error.
func counting(runs *int, err error) func() error {
	return func() error {
		*runs++
		return err
	}
}

// call is the step "charge".
func (f *flowSession) call(ctx context.Context, job occurrence.Claimed, do func() error, lookUp func(context.Context, string) (string, bool, error)) (string, error) {
	return ack.Call(ctx, f.Store, job, "charge", func(context.Context, string) (string, error) { return "answer", do() }, lookUp)
}

// charging returns a handler that makes the call, which must have this result in the end.
func (f *flowSession) charging(want string, do func() error) occurrence.Handler {
	return func(ctx context.Context, job occurrence.Claimed) error {
		got, err := f.call(ctx, job, do, nil)
		if err == nil && got != want {
			f.Errorf("the call has returned %q, want %q", got, want)
		}
		return err
	}
}

func (f *flowSession) evidence() ack.Record {
	f.Helper()
	r, err := f.Store.GetEvidence(f.Context(), jobstep.CallKey(f.id, "charge"))
	if err != nil {
		f.Fatalf("get the evidence: %v", err)
	}
	return r
}

func (f *flowSession) resolve(r ack.Resolution) {
	f.Helper()
	r.Record = f.evidence()
	r.Operator = "ann"
	r.Reason = "asked the bank"
	if _, err := ack.Resolve(f.Context(), f.Store, r); err != nil {
		f.Fatalf("resolve: %v", err)
	}
}

// The clock stands still after each decision, so the job goes on only if that has woken it.
func resolveCalls(t suite.T, h suite.Harness) {
	f := newFlow(t, h, countersign.Application("shop"))
	calls := 0
	handler := f.charging("ch_1", counting(&calls, errLostAnswer))
	f.expect(occurrence.Waiting, 0, handler)
	f.DB.Clock.Pass(sample.Day)
	f.expect(occurrence.Waiting, 0, handler)
	f.resolve(ack.Resolution{Absent: true})
	f.expect(occurrence.Waiting, 0, handler)
	f.resolve(ack.Resolution{Evidence: "ch_1"})
	f.expect(occurrence.Completed, 1, handler)
	if r := f.evidence(); calls != 2 || r.State != ack.Acknowledged {
		t.Errorf("want a call and one more after the operator's absent, got %d and %+v", calls, r)
	}

	f = newFlow(t, h, countersign.DefaultScope())
	calls = 0
	f.expect(occurrence.Quarantined, 1, func(ctx context.Context, job occurrence.Claimed) error {
		_, err := f.call(ctx, job, counting(&calls, errLostAnswer), nil)
		if _, inDoubt := errors.AsType[*occurrence.InDoubtError](err); inDoubt { // before the worker has released the job
			f.resolve(ack.Resolution{GiveUp: true})
		}
		return err
	})
	f.retry()
	f.expect(occurrence.Quarantined, 1, f.charging("", counting(&calls, nil)))
	if calls != 1 {
		t.Errorf("a call that was given up was made %d times", calls)
	}
}

func takeCallsOver(t suite.T, h suite.Harness) {
	f := newFlow(t, h, countersign.DefaultScope())
	calls := 0
	handler := func(ctx context.Context, job occurrence.Claimed) error {
		_, err := f.call(ctx, job, counting(&calls, nil), func(context.Context, string) (string, bool, error) { return "", false, nil })
		return err
	}
	stale := f.claim("stale")
	_, err := f.call(t.Context(), stale, func() error {
		calls++
		f.DB.Clock.Pass(2 * occurrence.DefaultLease)
		f.expect(occurrence.Waiting, 1, handler)
		f.DB.Clock.Pass(3 * time.Minute) // the first call's time is not over
		f.expect(occurrence.Waiting, 1, handler)
		return nil
	}, nil)
	if err != nil {
		t.Fatalf("want the late answer stored, got %v", err)
	}
	f.expect(occurrence.Completed, 2, f.charging("answer", counting(&calls, nil)))
	_, err = ack.Call(t.Context(), f.Store, stale, "other", func(context.Context, string) (int, error) { return 0, counting(&calls, nil)() }, nil)
	if _, isLost := errors.AsType[*occurrence.LeaseLostError](err); !isLost || calls != 1 {
		t.Errorf("want one call, and no other without a lease; got %d and %v", calls, err)
	}
}

func keepCallsInDoubt(t suite.T, h suite.Harness) {
	policy := retention.Policy{Jobs: sample.Day}
	f := newFlow(t, h, countersign.DefaultScope())
	f.expect(occurrence.Waiting, 0, f.charging("", func() error { return ack.Safe(errLostAnswer) }))
	if _, err := f.Store.CancelOccurrence(t.Context(), occurrence.CancelOccurrence{Scope: f.scope, ID: f.id, Operator: "ann"}); err != nil {
		t.Fatalf("cancel: %v", err)
	}
	f.DB.Clock.Pass(2 * sample.Day)
	f.Prune(policy)
	if r := f.evidence(); r.State != ack.EffectIndeterminate || r.Reason != "" {
		t.Fatalf("want the call in doubt and without its reason after its job was pruned, got %+v", r)
	}
	f.resolve(ack.Resolution{Evidence: "ch_1"})
	if o, r := f.read(), f.evidence(); o.State != occurrence.Cancelled || len(o.Receipts) != 0 || r.State != ack.Acknowledged {
		t.Fatalf("after the decision: %+v and %+v", o, r)
	}
	f.Prune(policy)
	if r := f.evidence(); r.Key != "" {
		t.Errorf("the call stays after it was resolved: %+v", r)
	}
}
