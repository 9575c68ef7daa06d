package flow_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/countersign/countersign/flow"
	"github.com/stretchr/testify/require"
)

var progress = flow.NewStatus[string]()

func (w *world) requireStatus(want string) {
	w.t.Helper()
	got, err := progress.Read(w.t.Context(), w.db, checkout.Ref("order"))
	require.NoError(w.t, err)
	require.Equal(w.t, want, got)
}

func TestStatusOutlastsRoundsAndTheEnd(t *testing.T) {
	w := newWorld(t)
	worker := w.deploy(func(f *flow.Run, input string) (string, error) {
		if roundOf(input) == 1 {
			progress.Set(f, "begun")
		}
		if err := flow.Sleep(f, "day", day); err != nil {
			progress.Set(f, "suspended")
			return "", err
		}
		if roundOf(input) == 1 {
			return nextRound(f, input)
		}
		progress.Set(f, "done")
		return "", nil
	})
	_, err := progress.Read(t.Context(), w.db, checkout.Ref("order"))
	var unknown *flow.UnknownError
	require.ErrorAs(t, err, &unknown)
	_, err = progress.Read(t.Context(), w.db, w.start())
	require.ErrorIs(t, err, flow.ErrNoStatus)

	w.work(worker)
	w.requireStatus("begun")
	w.work(worker, day, 0)
	w.requireStatus("begun")
	w.work(worker, day)
	w.requireResult("")
	w.requireStatus("done")
}

func TestReplayDoesNotMoveTheStatusBack(t *testing.T) {
	w := newWorld(t)
	worker := w.deploy(func(f *flow.Run, _ string) (string, error) {
		progress.Set(f, "before")
		_, err := flow.Step(f, "import", func(context.Context, string) (string, error) {
			progress.Set(f, "inside")
			return "", nil
		})
		return "", errors.Join(err, flow.Sleep(f, "first", day), flow.Sleep(f, "second", day))
	})
	w.start()
	w.work(worker, day)
	w.requireStatus("inside")
}

func TestCodeThatDoesNotMatchStoresNoStatus(t *testing.T) {
	w := newWorld(t)
	sleepIn := func(name string) handler {
		return func(f *flow.Run, _ string) (string, error) {
			progress.Set(f, name)
			return "", flow.Sleep(f, name, time.Hour)
		}
	}
	w.start()
	w.work(w.deploy(sleepIn("old")))
	w.work(w.deploy(sleepIn("renamed")), time.Hour)
	w.requireHeld("does not match")
	w.requireStatus("old")
}

func TestUndoCanSetTheStatus(t *testing.T) {
	w := newWorld(t)
	isDown := true
	worker := w.deploy(func(f *flow.Run, _ string) (string, error) {
		_, _ = flow.Step(f, "reserve", w.book("reserve"), flow.UndoStep(func(context.Context, string, string) error {
			if isDown {
				return errors.New("down")
			}
			return nil
		}))
		_, _ = flow.Step(f, "charge", w.book("charge"), flow.UndoStep(func(context.Context, string, string) error {
			progress.Set(f, "refunded")
			return nil
		}))
		progress.Set(f, "paid")
		return "", errDeclined
	})
	w.start()
	w.work(worker)
	w.requireStatus("refunded")
	isDown = false
	w.work(worker, time.Hour)
	w.requireFailure(errDeclined)
	w.requireStatus("refunded")
}
