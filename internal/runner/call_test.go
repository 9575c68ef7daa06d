package runner_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/internal/runner"
	"github.com/stretchr/testify/assert"
)

func TestWatchdogGivesUpAtMostOnce(t *testing.T) {
	const s = time.Second
	for name, c := range map[string]struct {
		limit, contextEnds, returns time.Duration
		givenUp                     []time.Duration
	}{
		"returns in overtime":      {60 * s, 100 * s, 69 * s, nil},
		"returns within the grace": {60 * s, 5 * s, 7 * s, nil},
		"ignores its limit":        {60 * s, 100 * s, 200 * s, []time.Duration{70 * s}},
		"ignores its context":      {60 * s, 5 * s, 200 * s, []time.Duration{8 * s}},
		"has the longest limit":    {runner.LongestCall, 100 * s, 200 * s, []time.Duration{103 * s}},
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), c.contextEnds)
			defer cancel()
			began := time.Now()
			var givenUp []time.Duration
			stop := runner.Watchdog(ctx, c.limit, 3*s, func() { givenUp = append(givenUp, time.Since(began)) })
			time.Sleep(c.returns)
			stop()
			time.Sleep(time.Hour)
			synctest.Wait()
			assert.Equal(t, c.givenUp, givenUp, name)
		})
	}
}

func TestCallAsideLeavesAStuckHandler(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		stuck := func(context.Context) error {
			<-t.Context().Done()
			return nil
		}
		began := time.Now()
		err := runner.CallAside(t.Context(), time.Minute, stuck)
		assert.ErrorIs(t, err, runner.ErrStuck)
		assert.ErrorContains(t, err, "Timeout of 1m0s")
		assert.Equal(t, time.Minute+runner.Overtime, time.Since(began))

		ended, cancel := context.WithCancel(t.Context())
		cancel()
		began = time.Now()
		assert.Equal(t, runner.ErrStuck, runner.CallAside(ended, time.Minute, stuck), "its timeout is not to blame")
		assert.Equal(t, time.Second, time.Since(began))

		assert.Equal(t, errSilent, runner.CallAside(ended, time.Minute, func(context.Context) error { return errSilent }))
	})
}
