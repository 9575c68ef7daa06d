package prune

import (
	"context"

	"github.com/countersign/countersign/store/engine/internal/schema"
)

// ReleasePasses ends the leases that the handle has on scheduled passes. Their cursors stay.
func ReleasePasses(ctx context.Context, r *Retention) error {
	_, _, err := changeSchedule(ctx, r, schema.LockProperty, shift{runner: r.runner}, (*schedule).release)
	return err
}

// release ends the runner's leases, and reports whether it had any.
func (s *schedule) release(sh shift) (isChanged bool) {
	for i := range *s {
		if p := &(*s)[i]; p.isHeldBy(sh.runner) {
			p.Runner = ""
			p.LeaseEnd = sh.now
			isChanged = true
		}
	}
	return isChanged
}
