package flow_test

import (
	"context"
	"math"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// fetchAs makes a step of the kind "Step", "Repeatable", "Tx" or "Call". Its function books "fetch", and returns the
// result.
func (w *world) fetchAs(f *flow.Run, kind string, result any, option flow.Option) (any, error) {
	fetch := func(ctx context.Context, key string) (any, error) {
		_, err := w.book("fetch")(ctx, key)
		return result, err
	}
	switch kind {
	case "Tx":
		return flow.Tx(f, w.db, kind, func(ctx context.Context, _ *memory.Tx) (any, error) { return fetch(ctx, "") }, option)
	case "Call":
		return flow.Call(f, kind, fetch, nil, option)
	case "Repeatable":
		return flow.Step(f, kind, fetch, flow.Repeatable, option)
	default:
		return flow.Step(f, kind, fetch, option)
	}
}

func TestResultThatCannotBeStoredGivesUpOnlyAnOptionalStepWithoutAnEffect(t *testing.T) {
	for reason, result := range map[string]any{"bytes": strings.Repeat("x", flowstore.MaxValueBytes), "NaN": math.NaN()} {
		for _, kind := range []string{"Step", "Repeatable", "Tx", "Call"} {
			t.Run(kind+"/"+reason, func(t *testing.T) {
				run := func(option flow.Option) *world {
					w := newWorld(t)
					w.start()
					w.work(w.deploy(func(f *flow.Run, _ string) (string, error) {
						_, err := w.fetchAs(f, kind, result, option)
						return "", err
					}), time.Hour)
					w.requireBooked("fetch")
					return w
				}
				run(flow.Attempts(3)).requireHeld()

				optional := run(flow.Optional)
				if kind == "Step" || kind == "Call" { // a fallback would repeat its effect
					optional.requireHeld()
					return
				}
				_, err := optional.result()
				assert.ErrorIs(t, err, flow.ErrAttemptsUsedUp)
				assert.ErrorContains(t, err, reason)
			})
		}
	}
}

func TestResultThatGivesUpAStepIsLoggedOnce(t *testing.T) {
	for _, stepKind := range []string{"Repeatable", "Tx"} {
		w := newWorld(t)
		kind := defineCheckout[string](flow.Options{})
		worker, log := w.newLoggingWorker()
		kind.Handle(worker, func(f *flow.Run, _ string) (string, error) {
			_, err := w.fetchAs(f, stepKind, math.NaN(), flow.Optional)
			assert.ErrorIs(t, err, flow.ErrAttemptsUsedUp)
			return "", flow.Sleep(f, "until a replay", time.Hour)
		})
		startWith(w, kind, "")
		w.work(worker, time.Hour)
		assert.Equal(t, 1, strings.Count(log.String(), "an optional step is given up"), stepKind)
		assert.Contains(t, log.String(), "NaN", stepKind)
	}
}

func TestMarkupCountsWithItsOwnSize(t *testing.T) {
	page := strings.Repeat("<&>", (flowstore.MaxValueBytes-len(`""`))/3)
	w := newWorld(t)
	require.NoError(t, settled.Send(t.Context(), w.db, w.start(), page))
	parent := func(f *flow.Run, _ string) (string, error) {
		var passedOn any
		passedOn, err := settled.Await(f, "page", 0)
		for _, kind := range []string{"Step", "Tx", "Call"} {
			if err == nil {
				passedOn, err = w.fetchAs(f, kind, passedOn, flow.Attempts(1))
			}
		}
		if err != nil || passedOn != page {
			return "", err
		}
		child, err := part.StartChild(f, "child", "")
		if err != nil {
			return "", err
		}
		return child.Wait(f, "result")
	}
	w.work(w.deploy(parent, func(*flow.Run, string) (string, error) { return page, nil }))
	result, err := w.result()
	require.NoError(t, err)
	assert.True(t, result == page, "the result has %d bytes", len(result))
}
