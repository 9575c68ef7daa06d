package flow_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// assertState can be called from a handler.
func (w *world) assertState(want flow.State, inReason string) {
	w.t.Helper()
	state, reason, err := checkout.Ref("order").Read(w.t.Context(), w.db)
	assert.NoError(w.t, err)
	assert.Equal(w.t, want, state, reason)
	assert.Contains(w.t, reason, inReason)
}

func TestHoldStopsAStepUntilARetryWithTheSameKey(t *testing.T) {
	require.NoError(t, flow.Hold(nil))
	w := newWorld(t)
	w.start()
	var keys []string
	worker := w.deploy(func(f *flow.Run, _ string) (string, error) {
		_ = w.charge(f, "card")
		return flow.Step(f, "encode", func(_ context.Context, key string) (string, error) {
			if keys = append(keys, key); len(keys) == 1 {
				return "", fmt.Errorf("%w: %w", errDeclined, flow.Hold(errors.New("bad codec")))
			}
			return "encoded", nil
		}, flow.Optional)
	})
	w.work(worker, day, day)
	w.assertState(flow.Stuck, "bad codec")
	require.Len(t, keys, 1)
	w.retry()
	w.assertState(flow.Running, "")
	w.work(worker)
	w.assertState(flow.Completed, "")
	w.requireBooked("card")
	require.Equal(t, []string{keys[0], keys[0]}, keys)
}

func TestHoldRollsATxBack(t *testing.T) {
	w := newWorld(t)
	w.start()
	w.work(w.deploy(func(f *flow.Run, _ string) (string, error) {
		return flow.Tx(f, w.db, "publish", func(ctx context.Context, tx *memory.Tx) (string, error) {
			_, err := part.Start(ctx, tx, "", &occurrence.RecordOptions{ID: "announce"})
			return "", errors.Join(err, flow.Hold(errDeclined))
		})
	}))
	w.requireHeld("declined")
	_, _, err := part.Ref("announce").Read(t.Context(), w.db)
	require.ErrorAs(t, err, new(*flow.UnknownError))
}

func TestCallInDoubtIsStuckOnlyIfItWaitsForAnOperator(t *testing.T) {
	type lookUp = func(context.Context, string) (string, bool, error)
	absent := func(context.Context, string) (string, bool, error) { return "", false, nil }
	broken := func(context.Context, string) (string, bool, error) { return "", false, errors.New("down") }
	for name, c := range map[string]struct {
		lookUp        lookUp
		lag           time.Duration
		atOnce, later flow.State
	}{
		"no look-up":        {nil, 0, flow.Stuck, flow.Stuck},
		"a look-up fails":   {broken, 0, flow.Running, flow.Stuck},
		"a look-up may lag": {absent, day, flow.Running, flow.Running},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			w.start()
			calls := 0
			worker := w.deploy(allOf("a"), func(f *flow.Run, _ string) (string, error) {
				return flow.Call(f, "charge", func(context.Context, string) (string, error) {
					calls++
					w.assertState(flow.Running, "")
					return "", flow.Hold(errDeclined) // an ordinary error
				}, c.lookUp, flow.LookUpLag(c.lag))
			})
			w.work(worker)
			w.assertState(c.atOnce, "")
			w.work(worker, times(6, 10*time.Minute)...)
			w.assertState(c.later, "")
			require.Equal(t, 1, calls)
		})
	}
}

func TestReadTellsHowAFlowHasEnded(t *testing.T) {
	w := newWorld(t)
	w.start()
	w.work(w.deploy(allOf("declined"), w.render))
	w.assertState(flow.Failed, "declined")

	w = newWorld(t)
	require.NoError(t, w.start().Cancel(t.Context(), w.db, "deleted"))
	w.assertState(flow.Cancelled, "deleted")

	w = newWorld(t)
	w.start()
	job := w.job()
	_, err := w.db.CancelOccurrence(t.Context(), occurrence.CancelOccurrence{Scope: job.Scope, ID: job.ID, Operator: "operator", Reason: "spam"})
	require.NoError(t, err)
	w.assertState(flow.Cancelled, "without undoing: spam")
}

func TestHeldChildCountsOnlyWhileItsParentWaitsForIt(t *testing.T) {
	w := newWorld(t)
	w.start()
	worker := w.deploy(func(f *flow.Run, _ string) (string, error) {
		child, _ := part.StartChild(f, "preview", "")
		var preview string
		_, _ = flow.First(f, "race", child.Into(&preview), flow.After(time.Hour))
		return flow.Step(f, "publish", failWith(errors.New("busy")))
	}, func(f *flow.Run, _ string) (string, error) {
		return flow.Step(f, "encode", failWith(flow.Hold(errors.New("bad codec"))))
	})
	w.work(worker)
	w.assertState(flow.Stuck, `the child of step "preview"`)
	w.work(worker, time.Hour)
	w.assertState(flow.Running, "")
}

func TestHeldFlowIsStuckDuringAReplayUntilThatGetsFurther(t *testing.T) {
	w := newWorld(t)
	w.start()
	w.work(w.deploy(func(*flow.Run, string) (string, error) { panic("bug") }))
	w.work(w.deploy(func(f *flow.Run, _ string) (string, error) {
		w.assertState(flow.Stuck, "bug")
		return flow.Step(f, "encode", func(context.Context, string) (string, error) {
			w.assertState(flow.Running, "")
			return "encoded", nil
		})
	}), time.Minute)
	w.requireResult("encoded")
}

func BenchmarkReadOfAParent(b *testing.B) {
	for _, children := range []int{3, 3_000} {
		b.Run(fmt.Sprint(children), func(b *testing.B) {
			keys := make([]string, children)
			for i := range keys {
				keys[i] = fmt.Sprint(i)
			}
			db := memory.New()
			worker := newQuietWorker(db)
			checkout.Handle(worker, allOf(keys...))
			ref, err := checkout.Start(b.Context(), db, "", nil)
			require.NoError(b, err)
			runDueFlows(b.Context(), worker)
			for b.Loop() {
				_, _, err := ref.Read(b.Context(), db)
				require.NoError(b, err)
			}
		})
	}
}
