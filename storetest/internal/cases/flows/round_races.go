package flows

import (
	"fmt"
	"slices"

	"github.com/countersign/countersign/flow"
)

// A first round and a later one keep their signals in different ways, so the case ends both.
func raceSignalWithContinue(w *flowWorld) {
	for _, i := range interleavings {
		ref := w.start(i.name)
		for _, round := range []string{"1", "3"} {
			w.send(ref, round)
			w.must(i.name, w.interleave(i, collectPayments, signalling(ref, "after "+round)))
			w.expectWaiting(ref)
			w.expectDuplicate(PaidSignal, ref, "after "+round, true)
		}
		w.expectRound(ref, 5)
		w.send(ref, "end")
		w.work(collectPayments(func() {}))
		w.expectEnd(ref, i.name+" 1 after 1 3 after 3", nil)
	}
	w.expectUnread(nil)
}

// Either the cancellation undoes the round, or the round has ended and nothing of it is undone.
func raceCancelWithContinue(w *flowWorld) {
	code := func(pause func()) flowCode {
		return flowCode{order: func(f *flow.Run, _ string) (string, error) {
			payment, _ := PaidSignal.Await(f, "payment", 0)
			if err := reserve(f, w.store); err != nil {
				return "", err
			}
			pause()
			return OrderFlow.Continue(f, payment)
		}}
	}
	for n, i := range interleavings {
		for round := 1; round <= 2; round++ {
			ref := w.start(fmt.Sprint(i.name, " ", round))
			for range round - 1 {
				w.send(ref, "earlier")
				w.work(code(func() {}))
			}
			w.send(ref, "paid")
			w.must(i.name, w.interleave(i, code, cancelling(ref)))
			w.expectEnd(ref, "", flow.ErrCancelled)
			if n == 0 {
				w.expectRound(ref, round)
			}
			rows := slices.Repeat([]string{"stock"}, round)
			if w.history(ref).Round.Number == round {
				rows = append(rows, "-stock")
			}
			w.expectRows(ref, rows...)
		}
	}
}

// The cancellation is too late for the round, and in time for the next one.
func raceCancelWithIrreversibleRound(w *flowWorld) {
	code := func(pause func()) flowCode {
		return flowCode{order: func(f *flow.Run, _ string) (string, error) {
			payment, _ := PaidSignal.Await(f, "payment", 0)
			_ = reserve(f, w.store)
			if _, err := ship(f, w.store, func() {}); err != nil {
				return "", err
			}
			pause()
			return OrderFlow.Continue(f, payment)
		}}
	}
	for n, i := range interleavings {
		ref := w.start(i.name)
		w.send(ref, "paid")
		err := w.interleave(i, code, cancelling(ref))
		if isLast := n == len(interleavings)-1; n == 0 || (err != nil && !isLast) {
			w.expectTooLate(i.name, err)
			w.expectWaiting(ref)
			err = cancelling(ref)(w.Context(), w.store)
			w.work(code(func() {}))
		}
		w.must(i.name, err)
		w.expectEnd(ref, "", flow.ErrCancelled)
		w.expectRound(ref, 2)
		w.expectRows(ref, "stock", "parcel")
	}
}
