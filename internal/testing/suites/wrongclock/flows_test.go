package wrongclock

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var checkout = flow.Define[string, string]("checkout", flow.Options{})

// runFlowInAJump starts a flow while the clock is ahead, and lets two hours pass after the correction.
func (w *world) runFlowInAJump(handler func(*flow.Run, string) (string, error)) *occurrence.Worker {
	worker := occurrence.NewWorker(w.db, countersign.DefaultScope(), occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)})
	checkout.Handle(worker, handler)
	w.Advance(year)
	_, err := checkout.Start(w.Context(), w.db, "", &occurrence.RecordOptions{ID: "1"})
	require.NoError(w, err)
	w.work(worker, 1, 0)
	w.Advance(-year)
	w.work(worker, 10, settled)
	return worker
}

func (w *world) work(worker *occurrence.Worker, rounds int, pause time.Duration) {
	for range rounds {
		w.Advance(pause)
		_, err := worker.RunDue(w.Context())
		require.NoError(w, err)
	}
}

func TestFlowThatWasHeldInAJumpBacksOff(t *testing.T) {
	w := newWorld(t)
	runs := 0
	worker := w.runFlowInAJump(func(*flow.Run, string) (string, error) {
		runs++
		return "", errors.New("a bug")
	})
	runs = 0
	w.work(worker, 15, time.Minute)
	assert.InDelta(w, 1.5, runs, 0.5, "once in ten minutes")
}

func TestCallThatFellInDoubtInAJumpIsLookedUp(t *testing.T) {
	w := newWorld(t)
	calls, lookUps, isFound := 0, 0, false
	charge := func(context.Context, string) (string, error) {
		calls++
		return "", errors.New("connection reset")
	}
	find := func(context.Context, string) (string, bool, error) {
		lookUps++
		return "paid", isFound, nil
	}
	worker := w.runFlowInAJump(func(f *flow.Run, _ string) (string, error) { return flow.Call(f, "card", charge, find) })
	lookUps = 0
	w.work(worker, 15, time.Minute)
	assert.InDelta(w, 1.5, lookUps, 0.5, "once in ten minutes")

	isFound = true
	w.work(worker, 1, settled)
	result, _, err := checkout.Ref("1").Result(w.Context(), w.db)
	require.NoError(w, err)
	assert.Equal(w, "paid", result)
	assert.Equal(w, 1, calls)
	assert.Empty(w, w.verify())
}
