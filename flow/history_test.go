package flow_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/countersign/countersign/flow"
	"github.com/stretchr/testify/require"
)

// thenSleep returns a handler that makes some steps, and sleeps for a day.
func thenSleep(steps func(f *flow.Run)) handler {
	return func(f *flow.Run, _ string) (string, error) {
		steps(f)
		return "done", flow.Sleep(f, "pause", day)
	}
}

func (w *world) check(h handler) []flow.Held {
	w.t.Helper()
	held, err := flow.Check(w.t.Context(), w.deploy(h))
	require.NoError(w.t, err)
	return held
}

func TestCodeThatDoesNotMatchHoldsTheFlowUntilItIsRolledBack(t *testing.T) {
	type other struct{ Amount int }
	for name, c := range map[string]struct {
		code   func(w *world) handler
		reason []string
	}{
		"renamed": {func(w *world) handler { return thenSleep(func(f *flow.Run) { _ = w.charge(f, "pay") }) }, []string{`"card"`, `"pay"`}},
		"deleted": {func(*world) handler { return thenSleep(func(*flow.Run) {}) }, []string{`has "card"`, "has returned"}},
		"inserted": {func(w *world) handler {
			return thenSleep(func(f *flow.Run) {
				_ = w.charge(f, "card")
				_ = w.charge(f, "fee")
			})
		}, []string{`has "pause"`, `make step "fee"`}},
		"fails early": {func(*world) handler {
			return func(*flow.Run, string) (string, error) { return "", errDeclined }
		}, []string{`"card", "pause"`}},
		"other kind": {func(w *world) handler {
			return thenSleep(func(f *flow.Run) { _, _ = flow.Step(f, "card", w.book("card"), flow.UndoStep(w.takeBack)) })
		}, []string{"is a Call in the history, and a Step in the code"}},
		"without its undo": {func(w *world) handler {
			return thenSleep(func(f *flow.Run) { _, _ = flow.Call(f, "card", w.book("card"), w.find) })
		}, []string{"has an undo in the history"}},
		"removed with its undo": {func(*world) handler {
			return thenSleep(func(f *flow.Run) { flow.Removed(f, "card") })
		}, []string{"something to undo"}},
		"other result": {func(*world) handler {
			return thenSleep(func(f *flow.Run) {
				_, _ = flow.Call(f, "card", func(context.Context, string) (other, error) { return other{}, nil }, nil,
					flow.Undo(func(context.Context, string, other) error { return nil }, nil))
			})
		}, []string{`result of step "card" does not fit`}},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			w.start()
			first := thenSleep(func(f *flow.Run) { _ = w.charge(f, "card") })
			w.work(w.deploy(first))
			require.Empty(t, w.check(first))
			w.Advance(day)
			held := w.check(c.code(w))
			require.Len(t, held, 1)
			require.False(t, held[0].IsHeldNow)

			w.work(w.deploy(c.code(w)), times(30, time.Hour)...)
			w.requireHeld(append(c.reason, held[0].Reason)...)
			require.True(t, w.check(c.code(w))[0].IsHeldNow)
			require.False(t, w.check(func(*flow.Run, string) (string, error) { panic("another fault") })[0].IsHeldNow)
			w.work(w.deploy(first), 10*time.Minute)
			w.requireResult("done")
			w.requireBooked("card")
		})
	}
}

func TestMismatchKeepsACancelledFlowFromBeingHalfUndone(t *testing.T) {
	w := newWorld(t)
	ref := w.start()
	both := thenSleep(func(f *flow.Run) {
		_ = w.charge(f, "card")
		_ = w.charge(f, "fee")
	})
	w.work(w.deploy(both))
	require.NoError(t, ref.Cancel(t.Context(), w.db, ""))
	w.work(w.deploy(thenSleep(func(f *flow.Run) { _ = w.charge(f, "card") })))
	w.requireHeld(`"fee"`)
	w.work(w.deploy(both), time.Minute)
	w.requireBooked("card", "fee", "-fee", "-card")
}

func TestSinceIsTrueOnlyForFlowsThatHaveNotPassedIt(t *testing.T) {
	for _, hasPassed := range []bool{false, true} {
		w := newWorld(t)
		w.start()
		if hasPassed {
			w.work(w.deploy(thenSleep(func(f *flow.Run) { _ = w.charge(f, "card") })))
		}
		w.work(w.deploy(thenSleep(func(f *flow.Run) {
			if flow.Since(f, "fees") {
				_ = w.charge(f, "fee")
			}
			_ = w.charge(f, "card")
		})), day)
		w.requireResult("done")
		if hasPassed {
			w.requireBooked("card")
		} else {
			w.requireBooked("fee", "card")
		}
	}
}

// A cancellation leaves an open Step behind if it has no undo. Code that adds one must not take the flow forward again.
func TestOpenStepThatGetsAnUndoDuringTheUndoingDoesNotRun(t *testing.T) {
	w := newWorld(t)
	ref := w.start()
	before := w.deploy(func(f *flow.Run, _ string) (string, error) {
		_, _ = flow.Step(f, "reserve", w.book("reserve"), flow.UndoStep(func(context.Context, string, string) error { return errors.New("down") }))
		return flow.Step(f, "ship", failWith(errors.New("down")))
	})
	w.work(before)
	require.NoError(t, ref.Cancel(t.Context(), w.db, "changed my mind"))
	w.work(before)
	require.Contains(t, w.job().LastError, `the undo of step "reserve" has failed`)

	w.work(w.deploy(func(f *flow.Run, _ string) (string, error) {
		_, _ = flow.Step(f, "reserve", w.book("reserve"), flow.UndoStep(w.takeBack))
		return flow.Step(f, "ship", w.book("ship"), flow.UndoStep(w.takeBack))
	}), day)
	w.requireFailure(flow.ErrCancelled)
	w.requireBooked("reserve", "-reserve")
}

func TestRemovedStepIsPassedOverUnlessItMayHaveAnEffect(t *testing.T) {
	down := failWith(errors.New("down"))
	for name, c := range map[string]struct {
		old    func(w *world, f *flow.Run)
		reason string
	}{
		"done":         {func(w *world, f *flow.Run) { _, _ = flow.Step(f, "old", w.book("old")) }, ""},
		"failing":      {func(_ *world, f *flow.Run) { _, _ = flow.Step(f, "old", down) }, ""},
		"refused":      {func(w *world, f *flow.Run) { _, _ = flow.Call(f, "old", failWith(errDeclined), nil, w.refund()) }, ""},
		"waiting":      {func(_ *world, f *flow.Run) { _, _ = settled.Await(f, "old", time.Hour) }, ""},
		"in doubt":     {func(_ *world, f *flow.Run) { _, _ = flow.Call(f, "old", down, nil) }, "in doubt"},
		"with an undo": {func(w *world, f *flow.Run) { _, _ = flow.Step(f, "old", down, flow.UndoStep(w.takeBack)) }, "has begun"},
		"irreversible": {func(_ *world, f *flow.Run) { _, _ = flow.Step(f, "old", down, flow.Irreversible) }, "has begun"},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			w.start()
			w.work(w.deploy(thenSleep(func(f *flow.Run) { c.old(w, f) })))
			w.work(w.deploy(thenSleep(func(f *flow.Run) { flow.Removed(f, "old") })), day, day)
			if c.reason == "" {
				w.requireResult("done")
			} else {
				w.requireHeld(c.reason)
			}
		})
	}
}

func TestValueFitsUnlessAFieldSeemsRenamed(t *testing.T) {
	type (
		stored  struct{ ID, Card string }
		added   struct{ ID, Card, Note string }
		removed struct{ ID string }
		renamed struct{ ID, Token string }
	)
	require.True(t, fits[added](t, stored{"1", "visa"}))
	require.True(t, fits[removed](t, stored{"1", "visa"}))
	require.True(t, fits[renamed](t, stored{ID: "1"}), "nothing is lost")
	require.False(t, fits[renamed](t, stored{"1", "visa"}))
	require.False(t, fits[int](t, stored{}))
}

// fits reports whether an input, a signal and a result can be read as a T. They must agree.
func fits[T, S any](t *testing.T, value S) bool {
	t.Helper()
	w := newWorld(t)
	ctx := t.Context()
	_, err := flow.Define[S, int]("input", flow.Options{}).Start(ctx, w.db, value, nil)
	require.NoError(t, err)
	require.NoError(t, flow.NewSignal[S]("signal").Send(ctx, w.db, w.start(), value))
	_, err = part.Start(ctx, w.db, "", nil)
	require.NoError(t, err)
	old := w.newWorker()
	part.Handle(old, thenSleep(func(f *flow.Run) {
		_, _ = flow.Step(f, "result", func(context.Context, string) (S, error) { return value, nil })
	}))
	w.work(old)

	worker := w.deploy(thenSleep(func(f *flow.Run) { _, _ = flow.NewSignal[T]("signal").Await(f, "signal", 0) }), thenSleep(func(f *flow.Run) {
		_, _ = flow.Step(f, "result", func(context.Context, string) (none T, _ error) { return none, nil })
	}))
	flow.Define[T, int]("input", flow.Options{}).Handle(worker, func(*flow.Run, T) (int, error) { return 0, nil })
	held, err := flow.Check(ctx, worker)
	require.NoError(t, err)
	require.Contains(t, []int{0, 3}, len(held), held)
	return len(held) == 0
}

func TestCheckRunsNoStepAndWritesNothing(t *testing.T) {
	w := newWorld(t)
	w.start()
	before := w.job()
	require.Empty(t, w.check(thenSleep(func(f *flow.Run) { _ = w.charge(f, "card") })))
	w.requireBooked()
	require.Equal(t, before, w.job())
}

func TestNewStepDoesNotRepeatTheRemovedOneThatItReplaces(t *testing.T) {
	w := newWorld(t)
	w.start()
	w.work(w.deploy(func(f *flow.Run, _ string) (string, error) {
		_, _ = flow.Call(f, "old", w.book("old"), w.find)
		panic("the history ends here")
	}))
	w.work(w.deploy(thenSleep(func(f *flow.Run) {
		flow.Removed(f, "old")
		if flow.Since(f, "new-bank") {
			_ = w.charge(f, "new")
		}
	})), time.Hour, day)
	w.requireResult("done")
	w.requireBooked("old")
}
