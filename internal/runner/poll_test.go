package runner_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/runner"
	"github.com/stretchr/testify/assert"
)

const ms = time.Millisecond

func TestPollBacksOffUntilThereIsProgress(t *testing.T) {
	for _, final := range []error{countersign.ErrRefused, countersign.ErrClosed} {
		synctest.Test(t, func(t *testing.T) {
			steps := []struct {
				at         time.Duration
				progressed bool
				err        error
			}{
				{0, false, errSilent},
				{10 * ms, true, errSilent},
				{40 * ms, false, nil},
				{40 * ms, false, errSilent},
				{110 * ms, true, nil},
				{110 * ms, false, errSilent},
				{120 * ms, false, fmt.Errorf("claim: %w", final)},
			}
			began := time.Now()
			var warnings []error
			err := runner.Poll(t.Context(), func(context.Context) (bool, error) {
				step := steps[0]
				steps = steps[1:]
				assert.Equal(t, step.at, time.Since(began))
				return step.progressed, step.err
			}, func(err error) { warnings = append(warnings, err) })
			assert.ErrorIs(t, err, final)
			assert.Equal(t, slices.Repeat([]error{errSilent}, 4), warnings)
		})
	}
}

func TestPollEndsWithItsContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		var steps []time.Time
		fail := func(context.Context) (bool, error) {
			steps = append(steps, time.Now())
			return false, errSilent
		}
		assert.ErrorIs(t, runner.Poll(ctx, fail, func(error) {}), context.DeadlineExceeded)
		assert.Equal(t, time.Minute, time.Since(steps[0]))
		assert.Equal(t, 5*time.Second, steps[len(steps)-1].Sub(steps[len(steps)-2]), "the longest pause")

		err := runner.Poll(ctx, fail, func(error) { t.Error("a warning after the end") })
		assert.ErrorIs(t, err, context.DeadlineExceeded)
	})
}

func TestGraceBeginsWhenTheContextEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		ctx, cancel := context.WithTimeout(runner.Urgent(t.Context()), time.Minute)
		defer cancel()
		cancelled, end := runner.WithGrace(ctx, time.Second)
		end()
		assert.Error(t, cancelled.Err())

		draining, end := runner.WithGrace(ctx, time.Second)
		defer end()
		assert.True(t, runner.IsUrgent(draining), "it keeps the values")
		<-draining.Done()
		assert.Equal(t, time.Minute+time.Second, time.Since(began))
	})
}
