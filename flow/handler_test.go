package flow_test

import (
	"context"
	"errors"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/stretchr/testify/require"
)

func TestMistakeOfAHandlerHoldsTheFlowAndStillLetsItBeUndone(t *testing.T) {
	type secret struct{ id string } //nolint:unused // that is the mistake
	step := func(options ...flow.StepOption[string]) func(w *world, f *flow.Run) error {
		return func(w *world, f *flow.Run) error {
			_, _ = flow.Step(f, "ship", w.book("parcel"), options...)
			return nil
		}
	}
	undo := flow.UndoStep(func(context.Context, string, string) error { return nil })
	for reason, mistake := range map[string]func(w *world, f *flow.Run) error{
		"flow.NewError":     func(*world, *flow.Run) error { return errors.New("sold out") },
		"panicked: oh":      func(*world, *flow.Run) error { panic("oh") },
		"its goroutine":     func(*world, *flow.Run) error { runtime.Goexit(); return nil },
		"two steps named":   func(w *world, f *flow.Run) error { _ = w.charge(f, "card"); return nil },
		"is empty":          func(w *world, f *flow.Run) error { return w.charge(f, "") },
		"begins with":       func(w *world, f *flow.Run) error { return w.charge(f, "countersign.undo:card") },
		"can't be optional": step(flow.Optional, undo),
		"and has an undo":   step(flow.Irreversible, undo),
		"repeatable":        step(flow.Repeatable, undo),
		"two undos":         step(undo, undo),
		"undo that is nil":  step(flow.UndoStep[string](nil)),
		"not positive":      step(flow.Timeout(0)),
		"only a child":      step(flow.OrderKey("key")),
		"function is nil": func(_ *world, f *flow.Run) error {
			_, err := flow.Step[int](f, "ship", nil)
			return err
		},
		"stored as JSON": func(_ *world, f *flow.Run) error {
			_, err := flow.Step(f, "ship", func(context.Context, string) (secret, error) { panic("it must not run") })
			return err
		},
		"has not started": func(_ *world, f *flow.Run) error {
			_, err := flow.Child[string]{}.Wait(f, "wait")
			return err
		},
	} {
		t.Run(reason, func(t *testing.T) {
			w := newWorld(t)
			ref := w.start()
			worker := w.deploy(func(f *flow.Run, _ string) (string, error) {
				_ = w.charge(f, "card")
				return "done", mistake(w, f)
			})
			w.work(worker, times(15, time.Hour)...)
			w.requireHeld(reason)
			w.requireBooked("card")

			require.NoError(t, ref.Cancel(t.Context(), w.db, ""))
			w.work(worker)
			w.requireFailure(flow.ErrCancelled)
			w.requireBooked("card", "-card")
		})
	}
}

func TestNestedStepIsNotMadeAndItsOuterOneGetsNoOutcome(t *testing.T) {
	w := newWorld(t)
	w.start()
	w.work(w.deploy(func(f *flow.Run, _ string) (string, error) {
		return flow.Step(f, "outer", func(context.Context, string) (string, error) {
			_ = w.charge(f, "inner")
			return "half", nil
		})
	}), times(15, time.Hour)...)
	w.requireHeld("can't overlap or nest")
	w.work(w.deploy(func(f *flow.Run, _ string) (string, error) { return flow.Step(f, "outer", w.book("whole")) }), time.Hour)
	w.requireResult("whole")
	w.requireBooked("whole")
}

func TestFlowDoesNotEndBesideAStepInAnotherGoroutine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		w.start()
		w.work(w.deploy(func(f *flow.Run, _ string) (string, error) {
			go func() {
				_, _ = flow.Call(f, "card", func(ctx context.Context, key string) (string, error) {
					time.Sleep(time.Minute)
					return w.book("card")(ctx, key)
				}, w.find)
			}()
			time.Sleep(time.Second)
			return "done", nil
		}))
		w.requireHeld(`returned while step "card" was running`)
		w.work(w.deploy(func(f *flow.Run, _ string) (string, error) { return flow.Call(f, "card", w.book("card"), w.find) }), time.Hour)
		w.requireResult("card")
		w.requireBooked("card")
	})
}

func TestStepAfterTheHandlerHasReturnedIsRefusedAndLogged(t *testing.T) {
	w := newWorld(t)
	begin := make(chan struct{})
	result := make(chan error)
	worker, log := w.deployWithLog(func(f *flow.Run, _ string) (string, error) {
		go func() {
			<-begin
			_, err := flow.Step(f, "mail", w.book("mail"))
			result <- err
		}()
		return "done", nil
	})
	w.start()
	w.work(worker)
	w.requireResult("done")
	close(begin)
	require.ErrorIs(t, <-result, countersign.ErrRefused)
	require.Contains(t, log.String(), "step=mail")
	w.requireBooked()
}

func TestLoopThatRepeatsAStepUntilItSucceedsEnds(t *testing.T) {
	w := newWorld(t)
	w.start()
	w.work(w.deploy(func(f *flow.Run, _ string) (string, error) {
		for flow.Sleep(f, "pause", day) != nil {
		}
		return "done", nil
	}), day)
	w.requireResult("done")
}

func TestHandlerThatBlocksIsAbandoned(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		w.start()
		blocked := make(chan struct{})
		w.work(w.deploy(func(f *flow.Run, _ string) (string, error) {
			<-blocked
			return "", w.charge(f, "late")
		}))
		w.requireHeld("neither returned nor made a step")
		close(blocked)
		synctest.Wait()
		w.requireBooked()
	})
}

func TestMiddlewareCannotEndOrQuarantineAFlow(t *testing.T) {
	for name, middleware := range map[string]func(next occurrence.Handler) occurrence.Handler{
		"skips": func(occurrence.Handler) occurrence.Handler {
			return func(context.Context, occurrence.Claimed) error { return nil }
		},
		"refuses": func(occurrence.Handler) occurrence.Handler {
			return func(context.Context, occurrence.Claimed) error { return occurrence.Never(errLost) }
		},
		"repeats, and swallows the error": func(next occurrence.Handler) occurrence.Handler {
			return func(ctx context.Context, job occurrence.Claimed) error {
				_ = next(ctx, job)
				_ = next(ctx, job)
				return nil
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			ref := w.start()
			h := func(f *flow.Run, _ string) (string, error) {
				_, _ = flow.Step(f, "label", w.book("label"))
				return settled.Await(f, "settlement", 0)
			}
			worker := w.newWorker(middleware)
			checkout.Handle(worker, h)
			w.work(worker, times(15, time.Hour)...)
			require.Equal(t, occurrence.Waiting, w.job().State)

			require.NoError(t, settled.Send(t.Context(), w.db, ref, "paid"))
			w.work(w.deploy(h), time.Hour)
			w.requireResult("paid")
			w.requireBooked("label")
		})
	}
}

func TestMalformedFlowIsRefusedAtOnce(t *testing.T) {
	w := newWorld(t)
	ctx := t.Context()
	h := func(*flow.Run, string) (string, error) { return "", nil }
	for _, kind := range []*flow.Flow[string, string]{nil, flow.Define[string, string]("", flow.Options{}), flow.Define[string, string]("a", flow.Options{Attempts: -1})} {
		_, err := kind.Start(ctx, w.db, "", nil)
		require.ErrorIs(t, err, countersign.ErrRefused)
		worker := w.newWorker()
		kind.Handle(worker, h)
		require.ErrorIs(t, worker.Run(ctx), countersign.ErrRefused)
		_, err = flow.Check(ctx, worker)
		require.ErrorIs(t, err, countersign.ErrRefused)
	}
	_, err := flow.Define[string, chan int]("a", flow.Options{}).Start(ctx, w.db, "", nil)
	require.ErrorIs(t, err, countersign.ErrRefused)
	require.ErrorIs(t, flow.Sleep(nil, "a", day), countersign.ErrRefused)
	require.ErrorIs(t, flow.Ref[int]{}.Cancel(ctx, w.db, ""), countersign.ErrRefused)
	require.ErrorIs(t, settled.Send(ctx, nil, checkout.Ref("a"), ""), countersign.ErrRefused)
	require.ErrorIs(t, settled.Send(ctx, w.db, nil, ""), countersign.ErrRefused)
}
