package storetest

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"

	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store"
)

// flowRequestCases are about the requests that come to a flow from outside.
var flowRequestCases = []Case{
	flowCase("requests_commit_with_their_transaction", sendToFlowsInTransactions),
	flowCase("signals_are_taken_once_and_in_order", orderSignals),
	flowCase("a_late_sender_can_commit", commitAfterLateSignal),
	flowCase("unread_signals_are_listed_until_they_go", listUnreadSignals, needQueueOperations, needJobEraser, NeedRetention),
	flowCase("another_process_waits_for_the_end", waitForFlows, needQueueOperations),
	flowCase("the_history_stays_as_long_as_its_flow", pruneFlows, NeedRetention),
}

// A flowTransaction runs body in a transaction. id is that of its message, if it has one.
type flowTransaction func(id string, body func(ctx context.Context, tx store.Backend) error) error

func sendToFlowsInTransactions(w *flowWorld) {
	w.commitRequests("own", func(_ string, body func(context.Context, store.Backend) error) error {
		return w.atomically(w.store, body)
	})
	w.commitRequests("webhook", func(id string, body func(context.Context, store.Backend) error) error {
		_, err := once.Do(w.Context(), databaseOf(w.store), once.Message{Handler: "webhook", ID: id}, func(ctx context.Context, tx onceTx) (bool, error) {
			return true, body(ctx, tx)
		})
		return err
	})
}

// commitRequests sends each request in a transaction that is rolled back, and then in one that commits.
func (w *flowWorld) commitRequests(id string, inTx flowTransaction) {
	code := flowCode{order: func(f *flow.Run, _ string) (string, error) {
		for _, step := range []string{"first", "second", "third"} {
			if value, err := paidSignal.Await(f, step, 0); err == nil {
				_, _ = flow.Step(f, "after "+step, w.book(value))
			}
		}
		return "", nil
	}}
	ref := orderFlow.Ref(id)
	commit := func(what string, request func(ctx context.Context, tx store.Backend) error) {
		w.Helper()
		err := inTx(what, func(ctx context.Context, tx store.Backend) error {
			if err := request(ctx, tx); err != nil {
				return err
			}
			return errBody
		})
		if !errors.Is(err, errBody) {
			w.Fatalf("%s in transaction %q: want the body's error, got %v", what, id, err)
		}
		if runs := w.work(code); runs != 0 {
			w.Fatalf("%s in transaction %q: the flow has run after the rollback", what, id)
		}
		w.must(what, inTx(what, request))
		w.work(code)
	}

	commit("start", func(ctx context.Context, tx store.Backend) error {
		if err := signalling(ref, "too early")(ctx, tx); !is[*flow.UnknownError](err) { // leaves the transaction usable
			return errors.Join(errors.New("want no flow before its start"), err)
		}
		if _, err := orderFlow.Start(ctx, tx, "", &occurrence.RecordOptions{ID: id}); err != nil {
			return err
		}
		return signalling(ref, "with the start")(ctx, tx)
	})
	w.expectBooked("with the start")
	commit("send", func(ctx context.Context, tx store.Backend) error {
		isDuplicate, err := paidSignal.SendOnce(ctx, tx, ref, "event", "later")
		if isDuplicate {
			return errors.New("a signal that was rolled back has kept its id")
		}
		return err
	})
	w.expectBooked("later")
	w.expectWaiting(ref)
	commit("cancel", func(ctx context.Context, tx store.Backend) error { return cancelling(ref)(ctx, tx) })
	w.expectEnd(ref, "", flow.ErrCancelled)
}

func orderSignals(w *flowWorld) {
	const signals = 12 // so that an order of texts would differ
	code := flowCode{order: func(f *flow.Run, _ string) (string, error) {
		values := make([]string, signals)
		for n := range values {
			values[n], _ = paidSignal.Await(f, fmt.Sprint("signal ", n), 0)
		}
		return strings.Join(values, ""), nil
	}}
	ref := w.start("order")
	handles := w.db.pool()
	send := func(signal flow.Signal[string], id, value string, wantDuplicate bool) {
		w.Helper()
		if isDuplicate, err := signal.SendOnce(w.Context(), w.store, ref, id, value); err != nil || isDuplicate != wantDuplicate {
			w.Fatalf("signal %q: want a duplicate: %t; got %t, %v", id, wantDuplicate, isDuplicate, err)
		}
	}
	for n, value := range strings.Split("abcdefghij", "") {
		send(paidSignal, fmt.Sprint(signals-n), value, false)
		if n == 2 {
			w.work(code)
		}
	}
	send(paidSignal, "12", "taken before", true)
	send(paidSignal, "5", "not yet taken", true)
	w.work(code)
	send(otherSignal, "12", "another name", false)
	if runs := w.work(code); runs != 0 {
		w.Fatalf("a signal with another name has woken the flow")
	}

	var senders sync.WaitGroup
	errs := make([]error, 4)
	for n := range errs {
		senders.Go(func() {
			defer failOnPanic(w)
			errs[n] = w.sendUntilDone(handles(n), signalling(ref, "k"))
		})
	}
	senders.Wait()
	w.must("send one signal several times at once", errors.Join(errs...))
	w.send(ref, "l")
	w.work(code)
	w.expectEnd(ref, "abcdefghijkl", nil)

	send(paidSignal, "12", "after the end", true)
	if err := paidSignal.Send(w.Context(), w.store, ref, "new"); !is[*flow.TooLateError](err) {
		w.Errorf("want it too late for a signal to a flow that has ended, got %v", err)
	}
}

func waitForFlows(w *flowWorld) {
	code := flowCode{order: func(f *flow.Run, id string) (string, error) {
		payment, err := paidSignal.Await(f, "payment", 0)
		if id == "failed" {
			return "", errDeclined
		}
		return payment, err
	}}
	other := w.db.handle()
	ctx, cancel := context.WithTimeout(w.Context(), patience(w))
	defer cancel()
	waitFor := func(ref flow.Ref[string], result string, isWanted func(error) bool) (wait func() error) {
		wait, _ = w.inBackground(func() error {
			if got, err := ref.Wait(ctx, other); got != result || !isWanted(err) {
				return errors.Join(fmt.Errorf("flow %q: wrong end, with the result %q", ref.ID(), got), err)
			}
			return nil
		})
		return wait
	}
	completed := w.start("completed")
	failed := w.start("failed")
	cancelled := w.start("cancelled")
	aborted := w.start("aborted")
	waits := []func() error{
		waitFor(completed, "paid", func(err error) bool { return err == nil }),
		waitFor(failed, "", func(err error) bool { return errors.Is(err, errDeclined) }),
		waitFor(cancelled, "", func(err error) bool { return errors.Is(err, flow.ErrCancelled) }),
		waitFor(aborted, "", is[*flow.NoResultError]),
		waitFor(orderFlow.Ref("unknown"), "", is[*flow.UnknownError]),
	}
	w.work(code)
	impatient, stop := context.WithTimeout(ctx, moment) // meanwhile the others begin to wait
	defer stop()
	if _, err := completed.Wait(impatient, other); !errors.Is(err, context.DeadlineExceeded) {
		w.Fatalf("want Wait to end with its context, got %v", err)
	}

	w.send(completed, "paid")
	w.send(failed, "paid")
	w.must("cancel", cancelling(cancelled)(w.Context(), w.store))
	job := jobOf(aborted)
	_, err := w.store.CancelOccurrence(w.Context(), occurrence.CancelOccurrence{Scope: job.Scope, ID: job.ID, Operator: "ann"})
	w.must("cancel the job", err)
	w.work(code)
	for _, wait := range waits {
		w.must("wait", wait())
	}
}

func pruneFlows(w *flowWorld) {
	code := echoPart(func() {})
	code.order = func(f *flow.Run, _ string) (string, error) {
		charge, _ := flow.Call(f, "card", w.book("charge"), nil)
		box, _ := gather(f, []string{"box"}, func() {})
		_ = flow.Sleep(f, "pause", 1000*day)
		payment, err := paidSignal.Await(f, "payment", 0)
		return charge + " " + box + " " + payment, err
	}
	prune := func() {
		w.Helper()
		policy := retention.Policy{Answers: day, Inbox: day, Jobs: day, Effects: day}
		_, err := retention.PruneAll(w.Context(), w.store.backend.(retention.Store), policy, nil)
		w.must("prune", err)
	}
	ref := w.start("order")
	w.send(ref, "early")
	w.work(code)
	w.db.clock.pass(1000 * day)
	prune() // takes the child
	w.work(code)
	prune()
	w.expectEnd(ref, "charge box early", nil)
	w.expectBooked("charge")

	w.db.clock.pass(2 * day)
	prune()
	if job := w.job(ref); len(job.Receipts) > 0 {
		w.Errorf("the history stays after its flow was pruned: %+v", job.Receipts)
	}
	if _, err := ref.Wait(w.Context(), w.store); !is[*flow.NoResultError](err) {
		w.Errorf("want no result of a pruned flow, got %v", err)
	}
}
