package flows

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/storetest/internal/sample"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// RoundCases are about flows that continue, and about their status and the size of their values.
var RoundCases = []suite.Case{
	flowCase("each_round_makes_and_undoes_its_own_steps", runRounds),
	flowCase("signals_and_their_ids_carry_over", carrySignalsOver),
	flowCase("a_closed_signal_stays_closed_in_later_rounds", keepSignalClosed),
	flowCase("overlooked_signals_are_listed_until_they_are_dismissed", dismissOverlookedSignals),
	flowCase("the_status_outlasts_rounds_and_the_end", keepStatus),
	flowCase("each_value_can_have_the_size_of_a_payload", storeLargestValues),
}

var orderStatus = flow.NewStatus[string]()

// history returns all that is stored of an order.
func (w *flowWorld) history(ref flow.Ref[string]) flowstore.History {
	w.Helper()
	h, err := flowstore.Decode(w.job(ref).Receipts)
	w.must("decode a history", err)
	return h
}

func (w *flowWorld) expectRound(ref flow.Ref[string], want int) {
	w.Helper()
	if got := w.history(ref).Round.Number; got != want {
		w.Fatalf("flow %q: want round %d, got %d; its job has the error %q", ref.ID(), want, got, w.job(ref).LastError)
	}
}

// Some of the steps' names sort before the keys of later rounds, and some after them.
func runRounds(w *flowWorld) {
	keys := map[string]bool{}
	keyed := func(effect string) func(context.Context, string) (string, error) {
		return func(ctx context.Context, key string) (string, error) {
			keys[key] = true
			return w.book(effect)(ctx, key)
		}
	}
	code := w.eachKindOfStep()
	code.order = func(f *flow.Run, round string) (string, error) {
		_ = reserve(f, w.store)
		_, _ = flow.Call(f, "card", keyed("charge "+round), nil, flow.Undo(w.takeBack, nil))
		_, _ = flow.Step(f, "Label", keyed("label "+round), flow.UndoStep(w.takeBack))
		child, _ := partFlow.StartChild(f, "pack", "box "+round, flow.UndoChild(returnFlow))
		_, _ = child.Wait(f, "packed")
		_ = flow.SleepUntil(f, "pause", w.db.Clock.Now().Add(sample.Day))
		next, _ := PaidSignal.Await(f, "payment", 0)
		_, _ = ship(f, w.store, func() {})
		return OrderFlow.Continue(f, next)
	}
	ref := w.start("1")
	w.work(code)
	w.expectBooked("charge 1", "label 1", "box 1")
	const lastRound = 4
	for round := 2; round <= lastRound; round++ {
		w.send(ref, fmt.Sprint(round))
		w.db.Clock.Pass(sample.Day + time.Microsecond) // the deadline was rounded up
		w.work(code)
		w.expectBooked(fmt.Sprint("charge ", round), fmt.Sprint("label ", round), fmt.Sprint("box ", round))
	}
	if len(keys) != 2*lastRound {
		w.Fatalf("want a key for each step of each round, got %v", keys)
	}
	var older []string
	for _, step := range w.history(ref).Earlier {
		if step.Round < lastRound-1 {
			older = append(older, fmt.Sprint(step.Round, " ", step.Name))
		}
	}
	if want := []string{"1 pack", "1 " + flowstore.ContinuedName, "2 pack"}; !slices.Equal(older, want) {
		w.Fatalf("want only the steps %q of older rounds, got %q", want, older)
	}
	_, err := OrderFlow.Start(w.Context(), w.store, "1", &occurrence.RecordOptions{ID: "1"})
	w.must("repeat the start with the first input", err)

	w.must("cancel", cancelling(ref)(w.Context(), w.store))
	w.reopen()
	w.work(code)
	w.expectEnd(ref, "", flow.ErrCancelled)
	w.expectBooked("-box 4", "-label 4", "-charge 4")
	w.expectRows(ref, "stock", "parcel", "stock", "parcel", "stock", "parcel", "stock", "-stock")
}

// collectPayments is code that takes one signal in each round, and adds it to its input. It returns that at the signal "end".
func collectPayments(pause func()) flowCode {
	return flowCode{order: func(f *flow.Run, input string) (string, error) {
		payment, err := PaidSignal.Await(f, "payment", 0)
		if err != nil || payment == "end" {
			return input, err
		}
		pause()
		return OrderFlow.Continue(f, input+" "+payment)
	}}
}

func (w *flowWorld) expectDuplicate(signal flow.Signal[string], ref flow.Ref[string], id string, want bool) {
	w.Helper()
	if isDuplicate, err := signal.SendOnce(w.Context(), w.store, ref, id, id); isDuplicate != want || err != nil {
		w.Fatalf("signal %q: want it to be a duplicate: %t; got %t, %v", id, want, isDuplicate, err)
	}
}

func carrySignalsOver(w *flowWorld) {
	code := collectPayments(func() {})
	ref := w.start("order")
	for _, ids := range [][]string{{"d", "b", "e", "a"}, {"f", "c"}} {
		for _, id := range ids {
			w.expectDuplicate(PaidSignal, ref, id, false)
		}
		w.work(code)
		w.expectWaiting(ref)
	}
	w.reopen()
	for _, id := range []string{"d", "a", "c"} {
		w.expectDuplicate(PaidSignal, ref, id, true)
	}
	w.send(ref, "end")
	w.send(ref, "too many")
	w.work(code)
	w.expectEnd(ref, "order d b e a f c", nil)
	w.expectUnread(map[string]int{"order": 1})
}

func keepSignalClosed(w *flowWorld) {
	approval := func(item string) flow.Signal[string] { return flow.NewSignal[string]("approve " + item) }
	code := flowCode{order: func(f *flow.Run, item string) (string, error) {
		next, _ := approval(item).AwaitOnly(f, "approval", 0)
		return OrderFlow.Continue(f, next)
	}}
	ref := w.start("a")
	for _, items := range [][2]string{{"a", "b"}, {"b", "c"}, {"c", "d"}} {
		w.expectDuplicate(approval(items[0]), ref, items[1], false)
		w.work(code)
	}
	w.expectRound(ref, 4)
	w.reopen()
	for _, item := range []string{"a", "c"} {
		w.expectTooLate("a second approval of "+item, approval(item).Send(w.Context(), w.store, ref, "again"))
	}
	w.expectDuplicate(approval("a"), ref, "b", true)

	w.expectDuplicate(approval("d"), ref, "a", false)
	w.work(code)
	w.expectHeld(ref) // it waits for the first approval again
}

func dismissOverlookedSignals(w *flowWorld) {
	code := collectPayments(func() {})
	ref := w.start("order")
	w.expectDuplicate(otherSignal, ref, "early", false)
	w.send(ref, "a")
	w.work(code)
	w.expectUnread(nil) // it has not been there for a whole round
	w.send(ref, "b")
	w.work(code)
	w.expectUnread(map[string]int{"order": 1})

	w.expectDuplicate(otherSignal, ref, "late", false)
	order := flowstore.Ref{Scope: countersign.DefaultScope(), Name: "order", ID: "order"}
	w.must("dismiss", w.flows().Dismiss(w.Context(), flowstore.Dismiss{Flow: order, Operator: "ann"}))
	w.expectUnread(nil)
	w.expectDuplicate(otherSignal, ref, "early", true)

	w.send(ref, "c")
	w.work(flowCode{order: func(f *flow.Run, _ string) (string, error) {
		_, _ = PaidSignal.Await(f, "payment", 0)
		return otherSignal.Await(f, "other", 0)
	}})
	w.expectEnd(ref, "late", nil)
	w.expectUnread(nil)
}

func (w *flowWorld) expectStatus(ref flow.Ref[string], want string) {
	w.Helper()
	if got, err := orderStatus.Read(w.Context(), w.store, ref); got != want || err != nil {
		w.Fatalf("flow %q: want the status %.80q, got %.80q, %v", ref.ID(), want, got, err)
	}
}

func keepStatus(w *flowWorld) {
	code := flowCode{order: func(f *flow.Run, input string) (string, error) {
		if input == "order" {
			orderStatus.Set(f, "new")
		}
		payment, _ := PaidSignal.Await(f, "payment", 0)
		if payment == "end" {
			return "done", nil
		}
		orderStatus.Set(f, "got "+payment)
		_ = flow.Sleep(f, "pause", sample.Day)
		return OrderFlow.Continue(f, payment)
	}}
	ref := w.start("order")
	if _, err := orderStatus.Read(w.Context(), w.store, ref); !errors.Is(err, flow.ErrNoStatus) {
		w.Fatalf("want no status before the first run, got %v", err)
	}
	w.work(code)
	w.expectStatus(ref, "new")
	for _, payment := range []string{"a", "b", "c"} {
		w.send(ref, payment)
		w.work(code)
		w.expectStatus(ref, "got "+payment)
		w.db.Clock.Pass(sample.Day)
		w.work(code)
		w.expectStatus(ref, "got "+payment)
	}
	w.send(ref, "end")
	w.work(code)
	w.expectEnd(ref, "done", nil)
	w.reopen()
	var inTx string
	w.must("read the status in a transaction", w.atomically(w.store, func(ctx context.Context, tx store.Backend) (err error) {
		inTx, err = orderStatus.Read(ctx, tx, ref)
		return err
	}))
	if inTx != "got c" {
		w.Fatalf("want the last status after the end, got %q", inTx)
	}
}

// largest returns a text whose JSON has the size of a payload.
func largest(letter string) string { return strings.Repeat(letter, flowstore.MaxValueBytes-len(`""`)) }

// The first round is larger than one transaction deletes.
func storeLargestValues(w *flowWorld) {
	returning := func(letter string) func(context.Context, string) (string, error) {
		return func(context.Context, string) (string, error) { return largest(letter), nil }
	}
	first := func(f *flow.Run) (string, error) {
		ofTx, _ := flow.Tx(f, patientDB{w.store}, "tx", func(context.Context, session.OnceTx) (string, error) { return largest("t"), nil })
		ofStep, _ := flow.Step(f, "step", returning("s"))
		ofCall, _ := flow.Call(f, "call", returning("c"), nil)
		child, _ := partFlow.StartChild(f, "part", largest("p"))
		ofChild, _ := child.Wait(f, "ended")
		ofSignal, err := PaidSignal.Await(f, "payment", 0)
		if err != nil {
			return "", err
		}
		for letter, got := range map[string]string{"t": ofTx, "s": ofStep, "c": ofCall, "p": ofChild, "g": ofSignal} {
			if got != largest(letter) {
				return "", fmt.Errorf("the value of %q has come back with %d bytes: %.80q", letter, len(got), got)
			}
		}
		orderStatus.Set(f, largest("u"))
		return OrderFlow.Continue(f, largest("i"))
	}
	code := echoPart(func() {})
	code.order = func(f *flow.Run, input string) (string, error) {
		switch input {
		case "order":
			return first(f)
		case largest("i"):
			_, _ = otherSignal.Await(f, "other", 0)
			return OrderFlow.Continue(f, "last")
		}
		return largest("r"), nil
	}
	ref := w.start("order")
	w.send(ref, largest("g"))
	w.must("send a signal", otherSignal.Send(w.Context(), w.store, ref, "go on"))
	w.work(code)
	w.expectRound(ref, 3)
	w.expectStatus(ref, largest("u"))
	if result, _, err := ref.Result(w.Context(), w.store); result != largest("r") {
		w.Fatalf("want the largest result, got %d bytes, %v", len(result), err)
	}
	for _, step := range w.history(ref).Earlier {
		if step.Round == 1 && step.Bytes() > 0 {
			w.Fatalf("step %q of the first round still has its result", step.Name)
		}
	}
}
