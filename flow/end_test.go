package flow_test

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestUndosRunInReverseOrderOfTheHistory(t *testing.T) {
	w := newWorld(t)
	w.start()
	inOrder := func(first, second string) handler {
		return func(f *flow.Run, _ string) (string, error) {
			_ = w.charge(f, first)
			_ = w.charge(f, second)
			_ = flow.Sleep(f, "pause", day)
			return "", errDeclined
		}
	}
	w.work(w.deploy(inOrder("a", "b")))
	w.work(w.deploy(inOrder("b", "a")), day)
	w.requireFailure(errDeclined)
	w.requireBooked("a", "b", "-b", "-a")
}

func TestFlowThatIsBeingUndoneNeverGoesForward(t *testing.T) {
	w := newWorld(t)
	ref := w.start()
	undoErr := errors.New("down")
	label := func(f *flow.Run) {
		_, _ = flow.Step(f, "label", w.book("label"), flow.UndoStep(func(ctx context.Context, key, what string) error {
			if undoErr != nil {
				return undoErr
			}
			return w.takeBack(ctx, key, what)
		}))
		_ = w.charge(f, "card")
	}
	w.work(w.deploy(func(f *flow.Run, _ string) (string, error) {
		label(f)
		return "", errDeclined
	}))
	w.requireBooked("label", "card", "-card")
	require.ErrorAs(t, ref.Cancel(t.Context(), w.db, ""), new(*flow.TooLateError))
	require.ErrorAs(t, settled.Send(t.Context(), w.db, ref, ""), new(*flow.TooLateError))

	forward := w.deploy(func(f *flow.Run, _ string) (string, error) {
		label(f)
		return flow.Step(f, "ship", w.book("parcel"), flow.Irreversible)
	})
	undoErr = flow.NewError("unknown label")
	w.work(forward, day, day)
	w.requireHeld(`the undo of step "label" needs an operator`, "unknown label")

	undoErr = nil
	w.retry()
	w.work(forward)
	w.requireFailure(errDeclined)
	w.requireBooked("label", "card", "-card", "-label")
}

func TestNothingIsUndoneAfterAnIrreversibleStep(t *testing.T) {
	w := newWorld(t)
	ref := w.start()
	worker := w.deploy(func(f *flow.Run, _ string) (string, error) {
		_ = w.charge(f, "card")
		_, _ = flow.Call(f, "ship", w.book("parcel"), nil, flow.Irreversible)
		return settled.Await(f, "delivery", day)
	})
	w.work(worker)
	require.ErrorAs(t, ref.Cancel(t.Context(), w.db, ""), new(*flow.TooLateError))
	w.work(worker, day, day)
	w.requireHeld("after an irreversible step")
	w.requireBooked("card", "parcel")
}

func TestStepThatHasBegunGetsItsOutcomeBeforeACancellation(t *testing.T) {
	for _, isIrreversible := range []bool{false, true} {
		w := newWorld(t)
		ref := w.start()
		option := flow.UndoStep(w.takeBack)
		if isIrreversible {
			option = flow.Irreversible
		}
		ship := failWith(errLost)
		worker := w.deploy(func(f *flow.Run, _ string) (string, error) {
			_, _ = flow.Step(f, "ship", ship, option)
			return "done", w.charge(f, "card")
		})
		w.work(worker)
		require.NoError(t, ref.Cancel(t.Context(), w.db, ""))
		w.work(worker, time.Minute)
		ship = w.book("parcel")
		w.work(worker, time.Minute)
		if isIrreversible {
			w.requireResult("done")
			w.requireBooked("parcel", "card")
		} else {
			w.requireFailure(flow.ErrCancelled)
			w.requireBooked("parcel", "-parcel")
		}
	}
}

func TestCancellationDuringTheLastStepIsNotMissed(t *testing.T) {
	w := newWorld(t)
	ref := w.start()
	w.work(w.deploy(func(f *flow.Run, _ string) (string, error) {
		return flow.Call(f, "card", func(ctx context.Context, key string) (string, error) {
			require.NoError(t, ref.Cancel(ctx, w.db, "changed my mind"))
			return w.book("card")(ctx, key)
		}, w.find, w.refund())
	}))
	w.requireFailure(flow.ErrCancelled)
	w.requireBooked("card", "-card")
	require.Equal(t, "changed my mind", w.job().CancelledBy.Reason)
	require.NoError(t, ref.Cancel(t.Context(), w.db, "again"))
}

func TestFlowThatHasNeverRunIsCancelledAtOnce(t *testing.T) {
	w := newWorld(t)
	ref, err := checkout.Start(t.Context(), w.db, "", &occurrence.RecordOptions{ID: "order", Delay: day})
	require.NoError(t, err)
	require.NoError(t, ref.Cancel(t.Context(), w.db, ""))
	w.requireFailure(flow.ErrCancelled)
}

func TestCancellationDoesNotTryAStepWithoutAnUndoAgain(t *testing.T) {
	for name, answer := range map[string]error{"postponed": occurrence.NotYet(time.Hour, errLost), "failed": errLost, "done": nil} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			ref := w.start()
			w.work(w.deploy(func(f *flow.Run, _ string) (string, error) {
				_ = w.charge(f, "card")
				return flow.Step(f, "ask", func(ctx context.Context, key string) (string, error) {
					assert.NoError(t, ref.Cancel(ctx, w.db, ""))
					assert.NoError(t, ctx.Err(), "the running attempt is finished")
					_, _ = w.book("question")(ctx, key)
					return "", answer
				})
			}))
			w.requireFailure(flow.ErrCancelled)
			w.requireBooked("card", "question", "-card")
		})
	}
}

func TestCancellationWaitsForABegunStepThatHasGotAnUndo(t *testing.T) {
	w := newWorld(t)
	ref := w.start()
	w.work(w.deploy(func(f *flow.Run, _ string) (string, error) { return flow.Step(f, "label", failWith(errLost)) }))
	require.NoError(t, ref.Cancel(t.Context(), w.db, ""))
	w.work(w.deploy(func(f *flow.Run, _ string) (string, error) {
		return flow.Step(f, "label", w.book("label"), flow.UndoStep(w.takeBack))
	}))
	w.requireFailure(flow.ErrCancelled)
	w.requireBooked("label", "-label")
}

func TestCancellationFreesAFlowThatIsHeldForItsCrashes(t *testing.T) {
	w := newWorld(t)
	ref := w.start()
	worker := w.deploy(func(f *flow.Run, _ string) (string, error) {
		_ = w.charge(f, "card")
		return flow.Step(f, "render", failWith(errLost))
	})
	w.work(worker)
	for range occurrence.DefaultAttemptLimit {
		w.Advance(time.Hour)
		claim := occurrence.ClaimOccurrences{Scope: countersign.DefaultScope(), Worker: "dies", Triggers: []string{checkout.Trigger()}}
		claimed, err := w.db.ClaimOccurrences(t.Context(), claim)
		require.NoError(t, err)
		require.Len(t, claimed, 1)
	}
	w.Advance(time.Hour)
	w.work(worker, time.Hour, time.Hour)
	w.requireHeld("killing its process")
	require.NoError(t, ref.Cancel(t.Context(), w.db, ""))
	w.work(worker)
	w.requireFailure(flow.ErrCancelled)
	w.requireBooked("card", "-card")
}

func TestTxThatCancelsItsOwnFlowRunsOnceAndIsUndone(t *testing.T) {
	w := newWorld(t)
	ref := w.start()
	w.work(w.deploy(func(f *flow.Run, _ string) (string, error) {
		_, _ = flow.Tx(f, w.db, "check", func(ctx context.Context, tx *memory.Tx) (string, error) {
			_, _ = w.book("check")(ctx, "")
			return "check", ref.Cancel(t.Context(), tx, "fraud") // not with the step's context
		}, flow.UndoTx(func(ctx context.Context, _ *memory.Tx, what string) error { return w.takeBack(ctx, "", what) }))
		return flow.Step(f, "read", w.book("read"), flow.Repeatable)
	}))
	w.requireFailure(flow.ErrCancelled)
	w.requireBooked("check", "-check")
	require.Equal(t, "fraud", w.job().CancelledBy.Reason)
}

func TestIrreversibleTxCannotCancelItsOwnFlow(t *testing.T) {
	w := newWorld(t)
	ref := w.start()
	other, err := part.Start(t.Context(), w.db, "", nil)
	require.NoError(t, err)
	var refusal error
	w.work(w.deploy(func(f *flow.Run, _ string) (string, error) {
		return flow.Tx(f, w.db, "ship", func(ctx context.Context, tx *memory.Tx) (string, error) {
			refusal = ref.Cancel(ctx, tx, "fraud")
			return "shipped", other.Cancel(ctx, tx, "")
		}, flow.Irreversible)
	}))
	require.ErrorAs(t, refusal, new(*flow.TooLateError))
	require.ErrorContains(t, refusal, "return a final error")
	w.requireResult("shipped")
	_, _, err = other.Result(t.Context(), w.db)
	require.ErrorIs(t, err, flow.ErrCancelled)
}

func TestCancellationEndsAnIrreversibleChildThatWaitsForItsOrderKey(t *testing.T) {
	w := newWorld(t)
	_, err := part.Start(t.Context(), w.db, "first", &occurrence.RecordOptions{OrderKey: "account"})
	require.NoError(t, err)
	ref := w.start()
	worker := w.deploy(func(f *flow.Run, _ string) (string, error) {
		_ = w.charge(f, "card")
		child, _ := part.StartChild(f, "credit", "second", flow.Irreversible, flow.OrderKey("account"))
		return child.Wait(f, "credited")
	}, func(f *flow.Run, _ string) (string, error) { return settled.Await(f, "never", 0) })
	w.work(worker)
	require.NoError(t, ref.Cancel(t.Context(), w.db, ""))
	w.work(worker)
	w.requireFailure(flow.ErrCancelled)
	w.requireBooked("card", "-card")
}

func TestStepInsideAnUndoHoldsTheFlow(t *testing.T) {
	for name, nest := range map[string]func(inner func() error) error{
		"returns its error":     func(inner func() error) error { return inner() },
		"returns nil":           func(inner func() error) error { _ = inner(); return nil },
		"returns a final error": func(inner func() error) error { _ = inner(); return errDeclined },
		"panics":                func(inner func() error) error { panic(inner()) },
		"tries twice":           func(inner func() error) error { _ = inner(); return inner() },
		"has a goroutine": func(inner func() error) error {
			var group sync.WaitGroup
			group.Go(func() { _ = inner() })
			group.Wait()
			return nil
		},
	} {
		for _, kind := range []string{"Step", "Tx", "Call"} {
			t.Run(kind+" "+name, func(t *testing.T) {
				w := newWorld(t)
				w.start()
				runs := 0
				isFixed := false
				worker, log := w.deployWithLog(func(f *flow.Run, _ string) (string, error) {
					undo := func(context.Context, string, string) error {
						if runs++; isFixed || runs > 10 {
							return nil
						}
						return nest(func() error { return w.charge(f, "fee") })
					}
					_ = w.charge(f, "card")
					switch kind {
					case "Step":
						_, _ = flow.Step(f, "reserve", failWith(nil), flow.UndoStep(undo))
					case "Call":
						_, _ = flow.Call(f, "reserve", failWith(nil), nil, flow.Undo(undo, func(context.Context, string) (bool, error) { return false, nil }))
					default:
						_, _ = flow.Tx(f, w.db, "reserve", func(context.Context, *memory.Tx) (string, error) { return "", nil },
							flow.UndoTx(func(ctx context.Context, _ *memory.Tx, _ string) error { return undo(ctx, "", "") }))
					}
					return "", errDeclined
				})
				w.work(worker)
				w.requireHeld(`step "fee" begins inside the undo of step "reserve"`, "nest")
				require.NotContains(t, log.String(), "handler had returned", "that is another mistake")
				w.requireBooked("card")
				require.Equal(t, 1, runs)

				isFixed = true
				w.work(worker, times(3, time.Hour)...)
				w.requireFailure(errDeclined)
				w.requireBooked("card", "-card")
			})
		}
	}
}

// The handler's variable has the error of its suspension when the undo runs.
func TestUndoThatReturnsTheErrorOfASuspensionUsesAnAttempt(t *testing.T) {
	w := newWorld(t)
	ref := w.start()
	runs := 0
	worker := w.deploy(func(f *flow.Run, _ string) (_ string, err error) {
		_, _ = flow.Step(f, "label", w.book("label"), flow.Attempts(1), flow.UndoStep(func(context.Context, string, string) error {
			if runs++; runs > 10 {
				return nil
			}
			return err
		}))
		return "", flow.Sleep(f, "pause", day)
	})
	w.work(worker)
	require.NoError(t, ref.Cancel(t.Context(), w.db, ""))
	w.work(worker)
	w.requireHeld("used up its only attempt")
}
