package flows

import (
	"context"
	"errors"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/storetest/internal/sample"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// CallCases are about the calls of a flow that are in doubt.
var CallCases = []suite.Case{
	flowCase("a_call_in_doubt_waits_for_an_operator", resolveCalls, suite.NeedLedger),
	flowCase("a_call_has_its_error_while_it_is_in_doubt", keepErrorOfCall, suite.NeedLedger),
	flowCase("a_call_outlives_its_worker", takeCallsOver, suite.NeedQueueOperations, suite.NeedLedger),
	flowCase("a_call_in_doubt_outlives_its_flow", keepCallsInDoubt, suite.NeedJobEraser, suite.NeedLedger, suite.NeedRetention),
}

var errLostAnswer = errors.New("no answer for card 4242")

// chargingInDoubt returns the code of an order whose call has its effect, and loses its answer.
func (w *flowWorld) chargingInDoubt() flowCode {
	return flowCode{order: func(f *flow.Run, _ string) (string, error) {
		return flow.Call(f, "charge", func(ctx context.Context, key string) (string, error) {
			_, _ = w.book("charge")(ctx, key)
			return "", ack.Safe(errLostAnswer)
		}, nil)
	}}
}

// charge returns the ledger's record of an order's call, or the zero value.
func (w *flowWorld) charge(ref flow.Ref[string]) ack.Record {
	w.Helper()
	record, err := w.store.GetEvidence(w.Context(), jobstep.CallKey(jobOf(ref).ID, "charge"))
	w.must("get the evidence", err)
	return record
}

func (w *flowWorld) resolveCharge(ref flow.Ref[string], r ack.Resolution) {
	w.Helper()
	r.Record = w.charge(ref)
	r.Operator = "ann"
	r.Reason = "asked the bank"
	_, err := ack.Resolve(w.Context(), w.store, r)
	w.must("resolve a call", err)
}

// The clock stands still after the last decision, so the flow goes on only if that has woken it.
func resolveCalls(w *flowWorld) {
	order := w.start("order")
	code := w.chargingInDoubt()
	w.work(code)
	w.db.Clock.Pass(sample.Day)
	w.work(code)
	w.expectWaiting(order)
	w.expectBooked("charge")

	w.resolveCharge(order, ack.Resolution{Absent: true})
	for range 2 { // the call has a back-off after the first run
		w.db.Clock.Pass(occurrence.LongestRetry)
		w.work(code)
	}
	w.expectWaiting(order)
	w.expectBooked("charge")

	w.resolveCharge(order, ack.Resolution{Evidence: "ch_1"})
	w.work(code)
	w.expectEnd(order, "ch_1", nil)
	w.expectBooked()
	if stored := jobstep.ByName(w.job(order).Receipts)["charge"].Result; string(stored) != `"ch_1"` {
		w.Errorf("want the operator's result stored, got %q", stored)
	}
}

func keepErrorOfCall(w *flowWorld) {
	order := w.start("order")
	expect := func(when, want string) {
		w.Helper()
		if got := jobstep.ByName(w.job(order).Receipts)["charge"].Error; got != want {
			w.Fatalf("%s: want the error %q, got %q", when, want, got)
		}
	}
	w.work(w.chargingInDoubt())
	expect("after the call", errLostAnswer.Error())
	w.db.Clock.Pass(occurrence.LongestRetry)
	w.work(w.chargingInDoubt())
	expect("after the next run", errLostAnswer.Error())
	w.resolveCharge(order, ack.Resolution{Absent: true})
	expect("after the doubt", "")
}

// takeCallsOver lets a worker lose its lease in the middle of a call. The look-up of the next one finds nothing.
func takeCallsOver(w *flowWorld) {
	order := w.start("order")
	charging := func(do func(ctx context.Context, key string) (string, error)) flowCode {
		findNothing := func(context.Context, string) (string, bool, error) { return "", false, nil }
		return flowCode{order: func(f *flow.Run, _ string) (string, error) { return flow.Call(f, "charge", do, findNothing) }}
	}
	second := charging(w.book("second charge"))
	scope := jobOf(order).Scope
	_, _ = w.runDue(w.store, scope, charging(func(ctx context.Context, key string) (string, error) {
		_, err := w.store.ExpireWorker(ctx, occurrence.ExpireWorker{Scope: scope, Worker: w.job(order).Worker})
		for range 2 {
			w.db.Clock.Pass(2 * time.Minute) // the first call's time is not over
			_, runErr := w.runDue(w.store, scope, second)
			err = errors.Join(err, runErr)
		}
		if err != nil {
			w.Errorf("take the flow over: %v", err)
		}
		return w.book("charge")(ctx, key)
	})) // its worker can report the lost lease
	w.work(second)
	w.expectEnd(order, "charge", nil)
	w.expectBooked("charge")
}

func keepCallsInDoubt(w *flowWorld) {
	order := w.start("order")
	w.work(w.chargingInDoubt())
	job := jobOf(order)
	_, err := w.store.Backend.(occurrence.Eraser).EraseOccurrence(w.Context(), occurrence.EraseOccurrence{Scope: job.Scope, ID: job.ID, Operator: "ann"})
	w.must("erase a flow", err)
	prune := func() {
		w.Helper()
		w.db.Clock.Pass(2 * sample.Day)
		_, err := retention.PruneAll(w.Context(), w.store.Backend.(retention.Store), retention.Policy{Jobs: sample.Day}, nil)
		w.must("prune", err)
	}
	prune()
	if r := w.charge(order); r.State != ack.EffectIndeterminate || r.Reason != "" {
		w.Fatalf("want the call in doubt and without its reason after its flow was pruned, got %+v", r)
	}
	w.resolveCharge(order, ack.Resolution{Evidence: "ch_1"})
	if o, r := w.job(order), w.charge(order); o.State != occurrence.Cancelled || len(o.Receipts) != 0 || r.State != ack.Acknowledged {
		w.Fatalf("after the decision: %+v and %+v", o, r)
	}
	prune()
	if r := w.charge(order); r.Key != "" {
		w.Errorf("the call stays after it was resolved: %+v", r)
	}
}
