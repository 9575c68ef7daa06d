package overdue_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/store/internal/overdue"
	"github.com/stretchr/testify/assert"
)

func TestOnlyARunnersTransactionWithADeadlineIsAborted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		inCall := func(limit time.Duration, derive func(context.Context) context.Context) (at time.Time) {
			runner.Call(t.Context(), limit, new(error), func(ctx context.Context) error {
				at = overdue.At(derive(ctx))
				return nil
			})
			return at
		}
		same := func(ctx context.Context) context.Context { return ctx }
		assert.Equal(t, 70*time.Second, time.Until(inCall(time.Minute, same)))
		assert.Zero(t, inCall(runner.LongestCall, same))
		assert.Zero(t, inCall(time.Minute, context.WithoutCancel))

		request, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		assert.Zero(t, overdue.At(request))
	})
}

func TestStopPreventsAnAbortOrWaitsForIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		aborts := 0
		abort := func() {
			time.Sleep(time.Minute)
			aborts++
		}
		early := overdue.Start(time.Now().Add(time.Second), abort)
		late := overdue.Start(time.Now().Add(time.Second), abort)
		assert.False(t, early.Stop())
		time.Sleep(2 * time.Second)
		assert.True(t, late.Stop())
		assert.Equal(t, 1, aborts)
		assert.False(t, early.Stop())
		assert.True(t, late.Stop())
	})
}
