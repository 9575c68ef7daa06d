package flow_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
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
	w.requireHeld(`the undo of step "label" has failed for good`, "unknown label")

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
