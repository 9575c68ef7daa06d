package flows

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/storetest/internal/model"
	"github.com/countersign/countersign/storetest/internal/sample"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// RequestCases are about the requests that come to a flow from outside.
var RequestCases = []suite.Case{
	flowCase("requests_commit_with_their_transaction", sendToFlowsInTransactions),
	flowCase("signals_are_taken_once_and_in_order", orderSignals),
	flowCase("a_late_sender_can_commit", commitAfterLateSignal),
	flowCase("unread_signals_are_listed_until_they_go", listUnreadSignals, suite.NeedQueueOperations, suite.NeedJobEraser, suite.NeedRetention),
	flowCase("another_process_waits_for_the_end", waitForFlows, suite.NeedQueueOperations),
	flowCase("the_history_stays_as_long_as_its_flow", pruneFlows, suite.NeedRetention),
}

// A flowTransaction runs body in a transaction. id is that of its message, if it has one.
type flowTransaction func(id string, body func(ctx context.Context, tx store.Backend) error) error

func sendToFlowsInTransactions(w *flowWorld) {
	w.commitRequests("own", func(_ string, body func(context.Context, store.Backend) error) error {
		return w.atomically(w.store, body)
	})
	w.commitRequests("webhook", func(id string, body func(context.Context, store.Backend) error) error {
		_, err := once.Do(w.Context(), session.DatabaseOf(w.store), once.Message{Handler: "webhook", ID: id}, func(ctx context.Context, tx session.OnceTx) (bool, error) {
			return true, body(ctx, tx)
		})
		return err
	})
}

// commitRequests sends each request in a transaction that is rolled back, and then in one that commits.
func (w *flowWorld) commitRequests(id string, inTx flowTransaction) {
	code := flowCode{order: func(f *flow.Run, _ string) (string, error) {
		for _, step := range []string{"first", "second", "third"} {
			if value, err := PaidSignal.Await(f, step, 0); err == nil {
				_, _ = flow.Step(f, "after "+step, w.book(value))
			}
		}
		return "", nil
	}}
	ref := OrderFlow.Ref(id)
	commit := func(what string, request func(ctx context.Context, tx store.Backend) error) {
		w.Helper()
		err := inTx(what, func(ctx context.Context, tx store.Backend) error {
			if err := request(ctx, tx); err != nil {
				return err
			}
			return model.ErrBody
		})
		if !errors.Is(err, model.ErrBody) {
			w.Fatalf("%s in transaction %q: want the body's error, got %v", what, id, err)
		}
		if runs := w.work(code); runs != 0 {
			w.Fatalf("%s in transaction %q: the flow has run after the rollback", what, id)
		}
		w.must(what, inTx(what, request))
		w.work(code)
	}

	commit("start", func(ctx context.Context, tx store.Backend) error {
		if err := signalling(ref, "too early")(ctx, tx); !model.Is[*flow.UnknownError](err) { // leaves the transaction usable
			return errors.Join(errors.New("want no flow before its start"), err)
		}
		if _, err := OrderFlow.Start(ctx, tx, "", &occurrence.RecordOptions{ID: id}); err != nil {
			return err
		}
		return signalling(ref, "with the start")(ctx, tx)
	})
	w.expectBooked("with the start")
	commit("send", func(ctx context.Context, tx store.Backend) error {
		isDuplicate, err := PaidSignal.SendOnce(ctx, tx, ref, "event", "later")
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
			values[n], _ = PaidSignal.Await(f, fmt.Sprint("signal ", n), 0)
		}
		return strings.Join(values, ""), nil
	}}
	ref := w.start("order")
	handles := w.db.Pool()
	send := func(signal flow.Signal[string], id, value string, wantDuplicate bool) {
		w.Helper()
		if isDuplicate, err := signal.SendOnce(w.Context(), w.store, ref, id, value); err != nil || isDuplicate != wantDuplicate {
			w.Fatalf("signal %q: want a duplicate: %t; got %t, %v", id, wantDuplicate, isDuplicate, err)
		}
	}
	for n, value := range strings.Split("abcdefghij", "") {
		send(PaidSignal, fmt.Sprint(signals-n), value, false)
		if n == 2 {
			w.work(code)
		}
	}
	send(PaidSignal, "12", "taken before", true)
	send(PaidSignal, "5", "not yet taken", true)
	w.work(code)
	send(otherSignal, "12", "another name", false)
	if runs := w.work(code); runs != 0 {
		w.Fatalf("a signal with another name has woken the flow")
	}

	var senders sync.WaitGroup
	errs := make([]error, 4)
	for n := range errs {
		senders.Go(func() {
			defer suite.FailOnPanic(w)
			errs[n] = w.sendUntilDone(handles(n), signalling(ref, "k"))
		})
	}
	senders.Wait()
	w.must("send one signal several times at once", errors.Join(errs...))
	w.send(ref, "l")
	w.work(code)
	w.expectEnd(ref, "abcdefghijkl", nil)

	send(PaidSignal, "12", "after the end", true)
	if err := PaidSignal.Send(w.Context(), w.store, ref, "new"); !model.Is[*flow.TooLateError](err) {
		w.Errorf("want it too late for a signal to a flow that has ended, got %v", err)
	}
}

func waitForFlows(w *flowWorld) {
	code := flowCode{order: func(f *flow.Run, id string) (string, error) {
		payment, err := PaidSignal.Await(f, "payment", 0)
		if id == "failed" {
			return "", errDeclined
		}
		return payment, err
	}}
	other := w.db.Handle()
	ctx, cancel := context.WithTimeout(w.Context(), suite.Patience(w))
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
		waitFor(aborted, "", model.Is[*flow.NoResultError]),
		waitFor(OrderFlow.Ref("unknown"), "", model.Is[*flow.UnknownError]),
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
		_ = flow.Sleep(f, "pause", 1000*sample.Day)
		payment, err := PaidSignal.Await(f, "payment", 0)
		return charge + " " + box + " " + payment, err
	}
	prune := func() {
		w.Helper()
		policy := retention.Policy{Answers: sample.Day, Inbox: sample.Day, Jobs: sample.Day, Effects: sample.Day}
		_, err := retention.PruneAll(w.Context(), w.store.Backend.(retention.Store), policy, nil)
		w.must("prune", err)
	}
	ref := w.start("order")
	w.send(ref, "early")
	w.work(code)
	w.db.Clock.Pass(1000 * sample.Day)
	prune() // takes the child
	w.work(code)
	prune()
	w.expectEnd(ref, "charge box early", nil)
	w.expectBooked("charge")

	w.db.Clock.Pass(2 * sample.Day)
	prune()
	if job := w.job(ref); len(job.Receipts) > 0 {
		w.Errorf("the history stays after its flow was pruned: %+v", job.Receipts)
	}
	if _, err := ref.Wait(w.Context(), w.store); !model.Is[*flow.NoResultError](err) {
		w.Errorf("want no result of a pruned flow, got %v", err)
	}
}

func cancelFlowInItsOwnStep(w *flowWorld) {
	// withVerdict is code whose Tx writes a row, cancels its flow, and then returns verdict.
	withVerdict := func(verdict error) flowCode {
		return flowCode{order: func(f *flow.Run, id string) (string, error) {
			_ = reserve(f, w.store)
			_, err := flow.Tx(f, patientDB{w.store}, "check", func(ctx context.Context, tx session.OnceTx) (string, error) {
				if err := writeRow(ctx, tx, id, "fraud"); err != nil {
					return "", err
				}
				if err := cancelling(OrderFlow.Ref(id))(ctx, tx); err != nil {
					return "", err
				}
				return "", verdict
			})
			if err != nil && !flow.IsFinal(err) {
				return "", err
			}
			return ship(f, w.store, func() {})
		}}
	}
	ref := w.start("cancelled")
	w.work(withVerdict(nil))
	w.expectEnd(ref, "", flow.ErrCancelled)
	w.expectRows(ref, "stock", "fraud", "-stock")
	if state := w.job(ref).State; state != occurrence.Cancelled {
		w.Fatalf("the job of a flow that has cancelled itself is %s", state)
	}

	ref = w.start("rolled back")
	w.work(withVerdict(errDeclined))
	w.expectEnd(ref, "parcel", nil)
	w.expectRows(ref, "stock", "parcel")
}

func cancelPollingFlow(w *flowWorld) {
	for id, answer := range map[string]error{"polls": occurrence.NotYet(time.Hour, errors.New("not in stock")), "is held": errors.New("down")} {
		ref := w.start(id)
		code := flowCode{order: func(f *flow.Run, _ string) (string, error) {
			_ = reserve(f, w.store)
			return flow.Step(f, "ask", func(ctx context.Context, key string) (string, error) {
				_, _ = w.book("question")(ctx, key)
				return "", answer
			}, flow.Attempts(1))
		}}
		w.work(code)
		w.expectNotEnded(ref)
		w.must("cancel", cancelling(ref)(w.Context(), w.store))
		w.work(code)
		w.expectEnd(ref, "", flow.ErrCancelled)
		w.expectRows(ref, "stock", "-stock")
		w.expectBooked("question")
	}
}

// expectNotEnded wants Wait to say so when its time is over. It gives Wait more and more time, because a database that has not
// answered yet may be blamed.
func (w *flowWorld) expectNotEnded(ref flow.Ref[string]) {
	w.Helper()
	var err error
	for limit := 50 * time.Millisecond; limit < suite.Patience(w); limit *= 2 {
		ctx, cancel := context.WithTimeout(w.Context(), limit)
		_, err = ref.Wait(ctx, w.store)
		cancel()
		if !errors.Is(err, context.DeadlineExceeded) || !errors.Is(err, countersign.ErrRetryable) {
			break
		}
		if strings.Contains(err.Error(), "has not ended") && !strings.Contains(err.Error(), "database") {
			return
		}
	}
	w.Fatalf("want a retryable deadline error which says that the flow has not ended, got %v", err)
}

// bookingCode books a charge, starts the child "box", and waits for a payment. The child books too, and waits for a payment of its own.
func (w *flowWorld) bookingCode() flowCode {
	return flowCode{
		order: func(f *flow.Run, _ string) (string, error) {
			_, _ = flow.Call(f, "charge", w.book("charge"), nil)
			_, _ = partFlow.StartChild(f, "box", "box")
			return PaidSignal.Await(f, "payment", 0)
		},
		part: func(f *flow.Run, _ string) (string, error) {
			_, _ = flow.Call(f, "pack", w.book("pack"), nil)
			return PaidSignal.Await(f, "payment", 0)
		},
	}
}

func boxOf(parent flow.Ref[string]) flow.Ref[string] {
	return partFlow.Ref(jobstep.ChildID(jobOf(parent).ID, "box"))
}

// expectLeft lets two days pass, prunes, and wants so many jobs to be left.
func (w *flowWorld) expectLeft(policy retention.Policy, want int, why string) {
	w.Helper()
	w.db.Clock.Pass(2 * sample.Day)
	_, err := retention.PruneAll(w.Context(), w.store.Backend.(retention.Store), policy, nil)
	w.must("prune", err)
	page, err := w.store.ListOccurrences(w.Context(), occurrence.ListOccurrences{Scope: countersign.DefaultScope()})
	w.must("list the jobs", err)
	if len(page.Occurrences) != want {
		w.Fatalf("want %d jobs, because %s; got %d", want, why, len(page.Occurrences))
	}
}

func pruneChildren(w *flowWorld) {
	policy := retention.Policy{Jobs: sample.Day}
	code := w.bookingCode()
	ref := w.start("order")
	w.work(code)
	w.send(boxOf(ref), "packed")
	w.work(code)
	w.expectLeft(policy, 2, "an unfinished flow keeps the id of its child")
	w.send(ref, "paid")
	w.work(code)
	w.expectLeft(policy, 1, "only the id of the parent stays")
	w.expectNoResult(ref)
}

func expireFlowIDs(w *flowWorld) {
	policy := retention.Policy{Jobs: sample.Day, JobIDs: sample.Day}
	code := w.bookingCode()
	for range 2 {
		ref, err := OrderFlow.Start(w.Context(), w.store, "order", &occurrence.RecordOptions{ID: "order"})
		w.must("start a flow", err)
		w.work(code)
		w.expectBooked("charge", "pack")
		w.expectWaiting(ref)
		w.send(ref, "paid")
		w.send(ref, "never read")
		w.work(code)
		w.expectLeft(policy, 2, "a flow keeps its id while its child is unfinished")
		w.send(boxOf(ref), "packed")
		w.work(code)
		w.expectLeft(policy, 0, "their ids have expired")
		w.expectCalls(0)
		if _, isUnknown := errors.AsType[*flow.UnknownError](PaidSignal.Send(w.Context(), w.store, ref, "late")); !isUnknown {
			w.Fatalf("a flow whose id has expired must be unknown")
		}
	}
}
