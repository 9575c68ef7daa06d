package runner_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/internal/runner"
	"github.com/stretchr/testify/assert"
)

// A stall keeps only leases alive that wait for its lock, and only until they could be renewed.
func TestStallProtectsOnlyWhileItLasts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		hold := func(database *runner.Stall) context.Context {
			ctx, lease := runner.Hold(t.Context(), time.Now(), runner.Terms{
				Length: time.Minute,
				Renew: func(ctx context.Context) error {
					assert.True(t, runner.IsUrgent(ctx))
					database.Join(ctx)
					<-ctx.Done()
					return ctx.Err()
				},
				Expired: func(err error) error { return err },
			})
			t.Cleanup(lease.Close)
			return ctx
		}
		var locked, other runner.Stall
		stalled := hold(&locked)
		unanswered := hold(&other)
		locked.Begin()
		time.Sleep(3 * time.Minute)
		assert.NoError(t, stalled.Err())
		assert.Error(t, unanswered.Err())

		locked.End()
		locked.AwaitRenewals(t.Context())
		locked.Begin() // too late: another process may have taken over in between
		time.Sleep(time.Second)
		assert.Error(t, stalled.Err())
	})
}
