package flows

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/storetest/internal/model"
	"github.com/countersign/countersign/storetest/internal/sample"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// Cases are about what the worker of a flow stores.
var Cases = []suite.Case{
	flowCase("each_kind_of_step_is_made_and_undone_once", runEachKindOfStep),
	flowCase("rows_commit_with_the_outcome_of_their_step", commitRowsOfSteps),
	flowCase("a_flow_cancels_itself_together_with_its_rows", cancelFlowInItsOwnStep),
	flowCase("a_cancellation_leaves_a_step_without_an_undo_behind", cancelPollingFlow),
	flowCase("a_lost_lease_commits_nothing", fenceFlows, suite.NeedQueueOperations),
	flowCase("an_order_key_is_kept_while_held_and_undoing", keepOrderKeyOfFlow, suite.NeedQueueOperations),
	flowCase("a_flow_is_held_and_never_quarantined", holdFlows, suite.NeedQueueOperations),
	flowCase("only_its_own_worker_claims_a_flow", claimFlows),
	flowCase("each_queue_has_its_own_flows", runFlowsOfTenants),
}

func failing(err error) func(ctx context.Context, key string) (string, error) {
	return func(context.Context, string) (string, error) { return "", err }
}

// eachKindOfStep is code that makes all kinds of steps. It fails if its signal says so.
func (w *flowWorld) eachKindOfStep() flowCode {
	order := func(f *flow.Run, _ string) (string, error) {
		// After a temporary error, later steps do nothing. So only the last error needs a look.
		_ = reserve(f, w.store)
		_, err := flow.Call(f, "card", failing(fmt.Errorf("no funds: %w", errDeclined)), nil, flow.Undo(w.takeBack, nil))
		if errors.Is(err, errDeclined) {
			_, _ = flow.Call(f, "backup card", w.book("charge"), nil, flow.Undo(w.takeBack, nil))
		}
		_, _ = flow.Step(f, "label", w.book("label"), flow.UndoStep(w.takeBack))
		child, _ := partFlow.StartChild(f, "pack", "box", flow.UndoChild(returnFlow))
		box, _ := child.Wait(f, "packed")
		_ = flow.Sleep(f, "pause", sample.Day)
		payment, _ := PaidSignal.Await(f, "payment", 7*sample.Day)
		if payment == "declined" {
			return "", errDeclined
		}
		parcel, err := ship(f, w.store, func() {})
		return box + " " + payment + " " + parcel, err
	}
	return flowCode{
		order: order,
		part: func(f *flow.Run, box string) (string, error) {
			return flow.Step(f, "fold", w.book(box), flow.Repeatable)
		},
		undoPart: func(f *flow.Run, box string) (string, error) { return flow.Step(f, "unfold", w.book("-"+box)) },
	}
}

func runEachKindOfStep(w *flowWorld) {
	code := w.eachKindOfStep()
	untilPayment := func(id string) flow.Ref[string] {
		w.Helper()
		ref := w.start(id)
		w.work(code)
		w.expectBooked("charge", "label", "box")
		w.db.Clock.Pass(sample.Day - time.Microsecond)
		if runs := w.work(code); runs != 0 {
			w.Fatalf("the flow has run before its sleep had ended")
		}
		w.db.Clock.Pass(time.Microsecond)
		w.work(code)
		w.expectWaiting(ref)
		return ref
	}
	expectUndone := func(ref flow.Ref[string], failure error) {
		w.Helper()
		w.work(code)
		w.expectEnd(ref, "", failure)
		w.expectBooked("-box", "-label", "-charge")
		w.expectRows(ref, "stock", "-stock")
	}

	completed := untilPayment("completed")
	w.send(completed, "paid")
	w.reopen()
	w.work(code)
	w.expectEnd(completed, "box paid parcel", nil)
	w.expectRows(completed, "stock", "parcel")

	failed := untilPayment("failed")
	w.send(failed, "declined")
	expectUndone(failed, errDeclined)

	cancelled := untilPayment("cancelled")
	w.must("cancel", cancelling(cancelled)(w.Context(), w.store))
	w.reopen()
	expectUndone(cancelled, flow.ErrCancelled)
	w.expectEnd(completed, "box paid parcel", nil)
}

func commitRowsOfSteps(w *flowWorld) {
	answers := map[string]error{"refused": errDeclined, "retried": sample.ErrHandler}
	code := flowCode{order: func(f *flow.Run, id string) (string, error) {
		write := func(row string) (string, error) {
			return flow.Tx(f, session.DatabaseOf(w.store), row, func(ctx context.Context, tx session.OnceTx) (string, error) {
				if err := writeRow(ctx, tx, id, row); err != nil {
					return "", err
				}
				return row, answers[row]
			})
		}
		if _, err := write("refused"); !errors.Is(err, errDeclined) {
			return "the refusal was not kept", err
		}
		row, _ := write("retried")
		return row, flow.Sleep(f, "pause", sample.Day)
	}}
	ref := w.start("order")
	w.work(code)
	w.expectWaiting(ref)
	w.expectRows(ref)

	clear(answers)
	w.db.Clock.Pass(time.Hour)
	w.work(code)
	w.expectRows(ref, "retried")
	w.db.Clock.Pass(sample.Day)
	w.work(code)
	w.expectEnd(ref, "retried", nil)
	w.expectRows(ref, "retried")
}

// fenceFlows lets another worker claim a flow just before each kind of step, and before its end.
func fenceFlows(w *flowWorld) {
	for _, next := range []struct {
		name string
		step func(f *flow.Run)
	}{
		{"Tx", func(f *flow.Run) { _ = reserve(f, w.store) }},
		{"Step", func(f *flow.Run) { _, _ = flow.Step(f, "label", w.book("label")) }},
		{"Call", func(f *flow.Run) { _, _ = flow.Call(f, "card", w.book("charge"), nil) }},
		{"StartChild", func(f *flow.Run) { _, _ = partFlow.StartChild(f, "pack", "box") }},
		{"Sleep", func(f *flow.Run) { _ = flow.Sleep(f, "pause", sample.Day) }},
		{"the end", func(*flow.Run) {}},
	} {
		ref := w.start(next.name)
		stale := w.pauseWorker(w.store, func(pause func()) flowCode {
			return flowCode{order: func(f *flow.Run, _ string) (string, error) {
				pause()
				next.step(f)
				return "done", nil
			}}
		})
		w.db.Clock.Pass(time.Hour)
		current := w.claim("current")
		w.finish(stale)
		if job := w.job(ref); job.State != occurrence.InProgress || job.Worker != "current" || len(job.Receipts) > 0 {
			w.Fatalf("before %s: a worker without a lease has written something: %+v", next.name, job)
		}
		w.expectRows(ref)
		w.expectBooked()
		if runs := w.work(echoPart(func() {})); runs != 0 {
			w.Fatalf("before %s: a worker without a lease has started a child", next.name)
		}
		_, err := w.store.CancelOccurrence(w.Context(), occurrence.CancelOccurrence{Scope: current.Scope, ID: current.ID, Operator: "ann"})
		w.must("cancel the job", err)
	}
}

func keepOrderKeyOfFlow(w *flowWorld) {
	ofStep := sample.ErrHandler
	ofUndo := sample.ErrHandler
	undo := func(ctx context.Context, key, effect string) error {
		if ofUndo != nil {
			return ofUndo
		}
		return w.takeBack(ctx, key, effect)
	}
	code := flowCode{order: func(f *flow.Run, id string) (string, error) {
		_, _ = flow.Step(f, "label", w.book(id), flow.UndoStep(undo))
		if id == "second" {
			return "done", nil
		}
		return flow.Step(f, "check", failing(ofStep), flow.Attempts(1))
	}}
	first := w.startWith(occurrence.RecordOptions{ID: "first", OrderKey: "customer"})
	second := w.startWith(occurrence.RecordOptions{ID: "second", OrderKey: "customer"})
	w.work(code)
	w.db.Clock.Pass(sample.Day)
	w.work(code)
	w.expectHeld(first)
	w.expectBooked("first")

	ofStep = errDeclined
	w.retry(first)
	w.work(code)
	w.expectWaiting(first) // for the next attempt of its undo
	w.expectBooked()

	ofUndo = nil
	w.db.Clock.Pass(time.Hour)
	w.work(code)
	w.expectBooked("-first", "second")
	w.expectEnd(first, "", errDeclined)
	w.expectEnd(second, "done", nil)
}

func holdFlows(w *flowWorld) {
	const moreThanAttempts = occurrence.DefaultAttemptLimit + 2
	codeWith := func(step string) flowCode {
		return flowCode{order: func(f *flow.Run, _ string) (string, error) {
			charge, _ := flow.Call(f, step, w.book("charge"), nil)
			return charge, flow.Sleep(f, "pause", time.Hour)
		}}
	}
	code := codeWith("card")

	// Code that does not match is tried again without a limit, and code that matches resumes the flow.
	ref := w.start("renamed")
	w.work(code)
	for range moreThanAttempts {
		w.db.Clock.Pass(time.Hour)
		w.work(codeWith("renamed card"))
		w.expectHeld(ref)
	}
	w.db.Clock.Pass(occurrence.LongestRetry)
	w.work(code)
	w.expectEnd(ref, "charge", nil)
	w.expectBooked("charge")

	// A flow that keeps killing its process waits for an operator.
	ref = w.start("crashing")
	for range moreThanAttempts {
		w.claim("killed")
		w.db.Clock.Pass(time.Hour)
	}
	w.work(code)
	w.expectHeld(ref)
	w.expectBooked()
	w.retry(ref)
	w.work(code)
	w.expectWaiting(ref)
	w.expectBooked("charge")

	// The requests of plain jobs can neither complete it, nor give it up.
	w.db.Clock.Pass(time.Hour)
	job := w.claim("by hand")
	if err := job.Complete(w.Context(), w.store.OccurrenceQueue); !errors.Is(err, countersign.ErrRefused) {
		w.Fatalf("want CompleteOccurrence of a flow refused, got %v", err)
	}
	_, err := w.store.FailOccurrence(w.Context(), occurrence.FailOccurrence{Scope: job.Scope, Lease: job.Lease, Error: "by hand", Never: true})
	w.must("fail the job", err)
	w.expectHeld(ref)
}

func claimFlows(w *flowWorld) {
	ref := w.start("order")
	namesake, err := occurrence.Define[string]("order", occurrence.JobOptions{}).Record(w.Context(), w.store, "other", &occurrence.RecordOptions{ID: ref.ID()})
	w.must("record a job with the flow's name and id", err)
	scope := countersign.DefaultScope()
	var claimed []string
	for _, req := range []occurrence.ClaimOccurrences{{Scope: scope}, {Scope: countersign.Scope{EventStore: scope.EventStore}}, {Scope: scope, Triggers: []string{"order"}}} {
		req.Worker = "older"
		req.Max = 10
		jobs, err := w.store.ClaimOccurrences(w.Context(), req)
		w.must("claim", err)
		for _, job := range jobs {
			claimed = append(claimed, job.ID)
		}
	}
	if len(claimed) != 1 || claimed[0] != namesake.ID {
		w.Fatalf("claims that don't name the flow must get only job %s, got %q", namesake.ID, claimed)
	}
	w.work(flowCode{order: func(_ *flow.Run, id string) (string, error) { return id, nil }})
	w.expectEnd(ref, "order", nil)
}

// runFlowsOfTenants starts a flow with one id in several queues. Their workers see no other queue, so each child is in its parent's.
func runFlowsOfTenants(w *flowWorld) {
	code := echoPart(func() {})
	code.order = func(f *flow.Run, input string) (string, error) {
		payment, _ := PaidSignal.Await(f, "payment", 0)
		return gather(f, []string{input, payment}, func() {})
	}
	work := func(scope countersign.Scope) {
		w.Helper()
		_, err := w.runDue(w.store, scope, code)
		w.must("run the due flows", err)
	}
	tenant := func(name string) countersign.Scope {
		return countersign.Namespace{EventStore: "shop", Name: name}.Scope()
	}
	scopes := []countersign.Scope{tenant("eu"), countersign.Application("shop"), tenant("us")}
	for n, scope := range scopes {
		_, err := OrderFlow.Start(w.Context(), w.store, fmt.Sprint("input ", n), &occurrence.RecordOptions{ID: "order", Scope: scope})
		w.must("start a flow", err)
	}
	work(countersign.Scope{EventStore: "shop"})

	ref := OrderFlow.Ref("order")
	for _, unknown := range []flow.Ref[string]{ref, ref.In(tenant("asia"))} {
		if err := PaidSignal.Send(w.Context(), w.store, unknown, "lost"); !model.Is[*flow.UnknownError](err) {
			w.Fatalf("want no flow in another queue, got %v", err)
		}
	}
	w.must("cancel", cancelling(ref.In(scopes[2]))(w.Context(), w.store))
	for n, scope := range scopes[:2] {
		w.send(ref.In(scope), fmt.Sprint("signal ", n))
		work(scope)
		w.expectWait(ref.In(scope), fmt.Sprint("input ", n, " signal ", n), nil)
	}
	work(scopes[2])
	w.expectWait(ref.In(scopes[2]), "", flow.ErrCancelled)
}
