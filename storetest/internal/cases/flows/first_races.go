package flows

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
)

var changedSignal = flow.NewSignal[string]("changed")

// awaitSources is code that waits an hour for the first of two signals and a child. After a pause, it takes what else has come. Its
// result has the winner, and then those others.
func awaitSources(pause func()) flowCode {
	return flowCode{order: func(f *flow.Run, _ string) (string, error) {
		child, _ := partFlow.StartChild(f, "part", "child")
		pause()
		var result string
		winner, err := flow.First(f, "first", PaidSignal.Into(&result), changedSignal.Into(&result), child.Into(&result), flow.After(time.Hour))
		if errors.Is(err, flow.ErrTimeout) {
			result = "timeout"
		}
		_ = flow.Sleep(f, "pause", time.Minute)

		var other string
		others := []flow.Source{PaidSignal.Into(&other), changedSignal.Into(&other), flow.After(0)}
		if winner != child {
			others = append(others, child.Into(&other))
		}
		if _, err := flow.First(f, "other", others...); err != nil {
			other = "nothing"
		}
		return result + ", then " + other, nil
	}}
}

func changing(ref flow.Ref[string]) flowRequest {
	return func(ctx context.Context, db occurrence.Queue) error {
		_, err := changedSignal.SendOnce(ctx, db, ref, "change", "change")
		return err
	}
}

// expectSources wants a flow of [awaitSources] to have its winner by now, and then to end with one of the results.
func (w *flowWorld) expectSources(ref flow.Ref[string], results ...string) {
	w.Helper()
	w.work(awaitSources(func() {}))
	w.db.Clock.Pass(time.Minute)
	w.work(awaitSources(func() {}))
	result, hasEnded, err := ref.Result(w.Context(), w.store)
	if !hasEnded || !slices.Contains(results, result) {
		job := w.job(ref)
		w.Fatalf("flow %q: want one of %q, got %q, %v; it waits for %q, and has the error %q", ref.ID(), results, result, err, job.WaitsFor, job.LastError)
	}
	w.work(echoPart(func() {})) // so that no later race gets this flow's child
}

// meetChild lets the paused run of a parent and the end of its child overlap.
func (w *flowWorld) meetChild(parent func(pause func()) flowCode) {
	w.Helper()
	clock := newMeetingClock(w.db.Clock)
	ofParent := w.pauseWorker(w.db.HandleWith(suite.OpenOptions{Clock: clock}), parent)
	ofChild := w.pauseWorker(w.db.HandleWith(suite.OpenOptions{Clock: clock}), echoPart)
	clock.expect(2)
	ofParent.resume()
	w.finish(ofChild)
	w.finish(ofParent)
}

// The signal is the second of the list, because the wait of an Await has only one name.
func raceSourceWithFirst(w *flowWorld) {
	for _, i := range interleavings {
		ref := w.startRace(i.name)
		w.must(i.name, w.interleave(i, awaitSources, changing(ref)))
		w.expectSources(ref, "change, then nothing")
	}
	ref := w.start("child")
	w.meetChild(awaitSources)
	w.expectSources(ref, "child, then nothing")
}

// Each side has a handle of its own, or they would share a transaction.
func raceSourcesOfFirst(w *flowWorld) {
	sendFrom := func(hd *session.Handle, request flowRequest) (wait func() error) {
		wait, _ = w.inBackground(func() error { return w.sendUntilDone(hd, request) })
		return wait
	}

	// The signal that was stored first wins.
	ref := w.start("two signals")
	w.work(awaitSources(func() {}))
	clock := newMeetingClock(w.db.Clock)
	payer := w.db.HandleWith(suite.OpenOptions{Clock: clock})
	changer := w.db.HandleWith(suite.OpenOptions{Clock: clock})
	clock.expect(2)
	for _, wait := range []func() error{sendFrom(payer, signalling(ref, "payment")), sendFrom(changer, changing(ref))} {
		w.must("send a signal", wait())
	}
	if signals := w.history(ref).Signals; signals[0].Name == "paid" {
		w.expectSources(ref, "payment, then change")
	} else {
		w.expectSources(ref, "change, then payment")
	}

	// Both come at the same time, so the one that is listed first wins.
	ref = w.start("a signal and a child")
	w.work(awaitSources(func() {}))
	clock = newMeetingClock(w.db.Clock)
	child := w.pauseWorker(w.db.HandleWith(suite.OpenOptions{Clock: clock}), echoPart)
	changer = w.db.HandleWith(suite.OpenOptions{Clock: clock})
	clock.expect(2)
	changed := sendFrom(changer, changing(ref))
	w.finish(child)
	w.must("send a signal", changed())
	w.expectSources(ref, "change, then child")

	ref = w.start("a child, and then a signal")
	w.work(awaitSources(func() {}))
	w.work(echoPart(func() {}))
	w.db.Clock.Pass(time.Microsecond)
	w.must("send a signal", changing(ref)(w.Context(), w.store))
	w.expectSources(ref, "child, then change")
}

// The run has found the time over, and no source. Either can win, but a source that has lost stays.
func raceSourceWithTimeout(w *flowWorld) {
	untilTimeout := func(id string) flow.Ref[string] {
		w.Helper()
		ref := w.start(id)
		w.work(awaitSources(func() {}))
		w.db.Clock.Pass(time.Hour)
		return ref
	}
	for _, i := range interleavings {
		ref := untilTimeout(i.name)
		w.must(i.name, w.interleave(i, awaitSources, changing(ref)))
		w.expectSources(ref, "timeout, then change", "change, then nothing")
	}
	ref := untilTimeout("child")
	w.meetChild(awaitSources)
	w.expectSources(ref, "timeout, then child", "child, then nothing")

	// If the worker is late, the time at which a source has come decides.
	for lag, want := range map[time.Duration]string{-time.Microsecond: "child, then nothing", time.Microsecond: "timeout, then child"} {
		ref := w.start(fmt.Sprint("late worker ", lag))
		w.work(awaitSources(func() {}))
		w.db.Clock.Pass(time.Hour + lag)
		w.work(echoPart(func() {}))
		w.db.Clock.Pass(time.Hour)
		w.expectSources(ref, want)
	}
}
