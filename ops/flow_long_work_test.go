package ops_test

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A longWork is a store with a worker, and a clock that the test moves.
type longWork struct {
	db      store.Backend
	worker  *occurrence.Worker
	advance func(time.Duration)
}

func newLongWork(t *testing.T) longWork {
	test := countersigntest.Memory(t)
	db := test.Open()
	options := occurrence.WorkerOptions{Lease: occurrence.MaxLease, Logger: slog.New(slog.DiscardHandler)}
	return longWork{db: db, worker: occurrence.NewWorker(db, countersign.DefaultScope(), options), advance: test.Advance}
}

// workAfter lets some time pass and runs what is due. It returns the status of the only kind of flow.
func (w longWork) workAfter(t *testing.T, pause time.Duration) ops.Backlog {
	t.Helper()
	w.advance(pause)
	countersigntest.Work(t, w.worker)
	status, err := ops.Status(t.Context(), w.db)
	require.NoError(t, err)
	require.NotEmpty(t, status)
	return status[0]
}

func TestLongThrottleIsShownAndHoldsUpNoOtherFlow(t *testing.T) {
	provider := occurrence.NewLimit("provider", occurrence.LimitOptions{Concurrency: 1})
	agent := flow.Define[string, string]("agent", flow.Options{Limits: []*occurrence.Limit{provider}})
	w := newLongWork(t)
	var asked []string
	agent.Handle(w.worker, func(f *flow.Run, prompt string) (string, error) {
		return flow.Step(f, "ask", func(context.Context, string) (string, error) {
			asked = append(asked, prompt)
			if prompt == "long" {
				return "", provider.Throttled(time.Minute, errors.New("too many tokens"))
			}
			return "42", nil
		})
	})
	_, err := agent.Start(t.Context(), w.db, "long", nil)
	require.NoError(t, err)
	assert.Zero(t, w.workAfter(t, 0).Failing)
	status := w.workAfter(t, 10*time.Minute)
	assert.Equal(t, 1, status.Failing)
	assert.Contains(t, status.Error, "too many tokens")

	_, err = agent.Start(t.Context(), w.db, "short", nil)
	require.NoError(t, err)
	assert.Equal(t, status.FailingSince, w.workAfter(t, time.Minute).FailingSince)
	assert.Equal(t, []string{"long", "long", "short", "long"}, asked)
}

func TestRoundThatHasWorkedForAMinuteIsNotIdle(t *testing.T) {
	pipeline := flow.Define[int, int]("pipeline", flow.Options{})
	w := newLongWork(t)
	var work func() error // of the next attempt alone
	pipeline.Handle(w.worker, func(f *flow.Run, _ int) (int, error) {
		_, err := flow.Step(f, "embed", func(context.Context, string) (_ int, err error) {
			if work != nil {
				err = work()
				work = nil
			}
			return 0, err
		})
		if err != nil {
			return 0, err
		}
		return pipeline.Continue(f, 0)
	})
	_, err := pipeline.Start(t.Context(), w.db, 0, nil)
	require.NoError(t, err)

	for name, result := range map[string]error{"in one run": nil, "in two runs": occurrence.NotYet(time.Second, nil)} {
		for range flowstore.ManyIdleRounds - 1 {
			w.advance(time.Hour)
			countersigntest.Work(t, w.worker)
		}
		require.Equal(t, 1, w.workAfter(t, time.Hour).Warned, "the wait for a worker is no work")
		work = func() error {
			w.advance(time.Minute)
			return result
		}
		w.workAfter(t, time.Second)
		assert.Zero(t, w.workAfter(t, time.Second).Warned, name)
	}
}
