package flow_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/flow"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// copyUntilCancelled is a step with one attempt. It cancels the checkout through another handle, and runs until its context ends.
func (w *world) copyUntilCancelled(f *flow.Run) (string, error) {
	return flow.Step(f, "copy", func(ctx context.Context, key string) (string, error) {
		synctest.Wait() // so the watcher has looked already, and needs a notification
		assert.NoError(w.t, checkout.Ref("order").Cancel(w.t.Context(), w.Open(), "stop"))
		<-ctx.Done()
		assert.ErrorIs(w.t, context.Cause(ctx), flow.ErrCancelled)
		time.Sleep(20 * time.Second) // no undo may begin meanwhile
		_, _ = w.book("stopped")(ctx, key)
		return "", ctx.Err()
	}, flow.Interruptible, flow.Attempts(1))
}

func TestCancellationEndsAnInterruptibleStep(t *testing.T) {
	for _, where := range []string{"in the flow", "in its child"} {
		t.Run(where, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newWorld(t)
				worker := w.deploy(func(f *flow.Run, _ string) (string, error) {
					if err := w.charge(f, "charge"); err != nil {
						return "", err
					}
					if where == "in the flow" {
						return w.copyUntilCancelled(f)
					}
					child, err := part.StartChild(f, "part", "")
					if err != nil {
						return "", err
					}
					return child.Wait(f, "part done")
				}, func(f *flow.Run, _ string) (string, error) { return w.copyUntilCancelled(f) })
				ref := w.start()
				ctx, stop := context.WithTimeout(t.Context(), time.Hour)
				defer stop()
				go func() { _ = worker.Run(ctx) }()
				_, err := ref.Wait(ctx, w.db)
				require.ErrorIs(t, err, flow.ErrCancelled)
				w.requireBooked("charge", "stopped", "-charge")
				stop()
				synctest.Wait()
			})
		})
	}
}

func TestOnlyAHarmlessStepCanBeInterruptible(t *testing.T) {
	for name, option := range map[string]flow.StepOption[string]{
		"undo":         flow.UndoStep(func(context.Context, string, string) error { return nil }),
		"irreversible": flow.Irreversible,
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			w.start()
			w.work(w.deploy(func(f *flow.Run, _ string) (string, error) {
				return flow.Step(f, "copy", w.book("copy"), flow.Interruptible, option)
			}))
			w.requireHeld("can't be interruptible")
			w.requireBooked()
		})
	}
}
