package flow_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// This file tests what the options and results of jobs mean for a flow.

func TestFlowKeepsAKeyUntilItHasEnded(t *testing.T) {
	for name, h := range map[string]handler{
		"it sleeps":  func(f *flow.Run, _ string) (string, error) { return "", flow.Sleep(f, "pause", day) },
		"it retries": func(f *flow.Run, _ string) (string, error) { return flow.Step(f, "a", failWith(errors.New("down"))) },
		"it is held": func(f *flow.Run, _ string) (string, error) {
			return flow.Step(f, "a", failWith(errors.New("down")), flow.Attempts(1))
		},
		"it continues": func(f *flow.Run, input string) (string, error) {
			if err := flow.Sleep(f, "pause", time.Second); err != nil {
				return "", err
			}
			return checkout.Continue(f, input)
		},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			start := func() flow.Ref[string] {
				ref, err := checkout.Start(t.Context(), w.db, "", &occurrence.RecordOptions{UniqueKey: "cart", UntilEnded: true})
				require.NoError(t, err)
				return ref
			}
			worker := w.deploy(h)
			first := start()
			w.work(worker, times(3, time.Second)...)
			assert.Equal(t, first.ID(), start().ID())
			require.NoError(t, first.Cancel(t.Context(), w.db, ""))
			assert.Equal(t, first.ID(), start().ID(), "it is not undone yet")
			w.work(worker)
			assert.NotEqual(t, first.ID(), start().ID())
		})
	}
}

func TestDiscardIsFinalInAFlow(t *testing.T) {
	pointless := occurrence.Discard(errDeclined)
	for name, end := range map[string]handler{
		"step":    func(f *flow.Run, _ string) (string, error) { return flow.Step(f, "a", failWith(pointless)) },
		"handler": func(*flow.Run, string) (string, error) { return "", pointless },
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			w.start()
			w.work(w.deploy(func(f *flow.Run, input string) (string, error) {
				if err := w.charge(f, "charge"); err != nil {
					return "", err
				}
				return end(f, input)
			}))
			w.requireFailure(errDeclined)
			w.requireBooked("charge", "-charge")
		})
	}
}

func TestMiddlewareTellsAWaitingFlowFromAFailure(t *testing.T) {
	stepWith := func(err error) handler {
		return func(f *flow.Run, _ string) (string, error) { return flow.Step(f, "a", failWith(err)) }
	}
	for name, c := range map[string]struct {
		handler   handler
		isFailure bool
	}{
		"sleep":       {func(f *flow.Run, _ string) (string, error) { return "", flow.Sleep(f, "pause", day) }, false},
		"NotYet":      {stepWith(occurrence.NotYet(day, errors.New("too early"))), false},
		"Snooze":      {stepWith(occurrence.Snooze(day)), false},
		"error":       {stepWith(errors.New("down")), true},
		"final error": {stepWith(errDeclined), true},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			var reported []bool
			worker := w.newWorker(func(next occurrence.Handler) occurrence.Handler {
				return func(ctx context.Context, job occurrence.Claimed) error {
					err := next(ctx, job)
					reported = append(reported, occurrence.IsFailure(err))
					return err
				}
			})
			checkout.Handle(worker, c.handler)
			w.start()
			w.work(worker)
			assert.Equal(t, []bool{c.isFailure}, reported)
		})
	}
}

func TestCancelledFlowIsNoFailure(t *testing.T) {
	w := newWorld(t)
	var results []error
	worker := w.newWorker(func(next occurrence.Handler) occurrence.Handler {
		return func(ctx context.Context, job occurrence.Claimed) error {
			err := next(ctx, job)
			results = append(results, err)
			return err
		}
	})
	checkout.Handle(worker, func(f *flow.Run, _ string) (string, error) { return "", flow.Sleep(f, "pause", day) })
	ref := w.start()
	w.work(worker)
	require.NoError(t, ref.Cancel(t.Context(), w.db, "the customer has left"))
	w.work(worker)
	require.Len(t, results, 2)
	assert.ErrorIs(t, results[1], flow.ErrCancelled)
	assert.False(t, occurrence.IsFailure(results[1]))
}
