package flows

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/storetest/internal/sample"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// AttentionCases are about what operators are told of flows.
var AttentionCases = []suite.Case{
	flowCase("a_cycle_of_order_keys_is_reported_until_a_cancellation", reportDeadlocks, suite.NeedQueueOperations),
	flowCase("operators_are_warned_of_an_old_key", warnOfOldSteps, suite.NeedQueueOperations),
	flowCase("operators_list_and_dismiss_unread_signals", dismissUnreadAsOperator, suite.NeedQueueOperations),
}

// operatorOf returns the backend for package ops. It logs if the backend lacks a part of that.
func operatorOf(w *flowWorld) (_ store.Backend, isWhole bool) {
	db, isWhole := w.store.Backend.(store.Backend)
	if !isWhole {
		w.Logf("not run; package ops needs a store.Backend")
	}
	return db, isWhole
}

// expectNeedy wants so many records to need attention, and returns them. It reads pages of two.
func (w *flowWorld) expectNeedy(db store.Backend, n int) (all []ops.Item) {
	w.Helper()
	for f := (ops.Filter{Limit: 2}); ; {
		page, err := ops.List(w.Context(), db, f)
		w.must("list what needs attention", err)
		all = append(all, page.Items...)
		f.After = page.Next
		if page.Next == "" {
			break
		}
	}
	status, err := ops.Status(w.Context(), db)
	w.must("read the status", err)
	counted := 0
	for _, b := range status {
		counted += b.Stuck + b.Unread
	}
	if len(all) != n || counted != n {
		w.Fatalf("want %d records that need attention; the list has %+v, and the status %+v", n, all, status)
	}
	return all
}

func (w *flowWorld) decide(db store.Backend, d ops.Decision) {
	w.Helper()
	d.Operator = "ann"
	d.Reason = "why"
	_, err := ops.Do(w.Context(), db, d)
	w.must(string(d.Action), err)
}

// reportDeadlocks has three transfers in a ring. It cancels a parent in the first round, and a child in the second.
func reportDeadlocks(w *flowWorld) {
	db, isWhole := operatorOf(w)
	if !isWhole {
		return
	}
	code := flowCode{order: func(f *flow.Run, account string) (string, error) {
		if account == "" {
			return "credited", nil
		}
		credit, err := OrderFlow.StartChild(f, "credit", "", flow.OrderKey(account))
		if err != nil {
			return "", err
		}
		return credit.Wait(f, "credited")
	}}
	start := func(id, from, to string) flow.Ref[string] {
		ref, err := OrderFlow.Start(w.Context(), w.store, to, &occurrence.RecordOptions{ID: id, OrderKey: from})
		w.must("start a flow", err)
		return ref
	}
	for _, victim := range []string{"awaiting_children", "behind_order_key"} {
		var transfers []flow.Ref[string]
		for n := range 3 {
			transfers = append(transfers, start(fmt.Sprint(victim, n), fmt.Sprint(n), fmt.Sprint((n+1)%3)))
		}
		later := start(victim+" later", "0", "")
		w.work(code)
		cycle := w.expectNeedy(db, 6)
		if slices.ContainsFunc(cycle, func(i ops.Item) bool { return !i.IsDeadlocked }) {
			w.Fatalf("want only deadlocked flows, got %+v", cycle)
		}
		chosen := cycle[slices.IndexFunc(cycle, func(i ops.Item) bool { return i.Wait == victim })]
		w.decide(db, ops.Decision{Action: ops.Undo, Subject: chosen.Subject, Seen: chosen.Seen})
		w.expectNeedy(db, 0)
		w.work(code)
		completed := 0
		for _, ref := range transfers {
			if job := w.job(ref); job.State == occurrence.Completed && job.LastError == "" {
				completed++
			}
		}
		if completed != 2 {
			w.Fatalf("after the cancellation of %s, want the 2 other transfers to complete, got %d", chosen.Title, completed)
		}
		w.expectEnd(later, "credited", nil)
	}
}

func warnOfOldSteps(w *flowWorld) {
	db, isWhole := operatorOf(w)
	if !isWhole {
		return
	}
	code := flowCode{order: func(f *flow.Run, _ string) (string, error) {
		return flow.Step(f, "charge", failing(errors.New("the connection was reset")), flow.Attempts(1))
	}}
	w.start("1")
	w.work(code)
	w.db.Clock.Pass(sample.Day - time.Second)
	if held := w.expectNeedy(db, 1)[0]; held.OldStep.Name != "" {
		w.Fatalf("a step of less than 24 hours is not old: %+v", held)
	}
	w.db.Clock.Pass(2 * time.Second)
	if held := w.expectNeedy(db, 1)[0]; held.OldStep.Name != "charge" {
		w.Fatalf("want the old step charge, got %+v", held)
	}
	status, err := ops.Status(w.Context(), db)
	if err != nil || status[0].OldSteps != 1 {
		w.Fatalf("want a status with one old step, got %+v, %v", status, err)
	}
}

func dismissUnreadAsOperator(w *flowWorld) {
	db, isWhole := operatorOf(w)
	if !isWhole {
		return
	}
	for n := range 4 {
		ref := w.start(fmt.Sprint(n))
		for range n {
			w.send(ref, "late")
		}
	}
	w.work(flowCode{order: func(*flow.Run, string) (string, error) { return "", nil }})
	ended := w.expectNeedy(db, 3)
	for n, i := range ended {
		if i.Unread != n+1 {
			w.Fatalf("want %d unread signals, got %+v", n+1, i)
		}
	}
	w.decide(db, ops.Decision{Action: ops.Dismiss, Subject: ended[1].Subject, DryRun: true})
	w.expectNeedy(db, 3)
	w.decide(db, ops.Decision{Action: ops.Dismiss, Subject: ended[1].Subject})
	if left := w.expectNeedy(db, 2); left[0].Subject != ended[0].Subject || left[1].Subject != ended[2].Subject {
		w.Fatalf("the dismissal of %s has left %+v", ended[1].Title, left)
	}
}
