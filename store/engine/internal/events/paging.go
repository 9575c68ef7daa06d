package events

import (
	"time"

	"github.com/countersign/countersign/store/engine/internal/schema"
)

// deploymentTime is how long a projection goes on writing whole checkpoints after it was taken over from release 1c69713. Processes of
// that release are likely to be still there, and read no pages.
const deploymentTime = time.Hour

// notePaging records in the observer of a projection that this release has given it the fence in row.State. before is the fence that
// it had, or 0 if it is new.
func notePaging(row *schema.ObserverRow, before uint64, isClaim bool, now time.Time) {
	switch {
	case before == 0:
		row.PagingFrom = now
	case before == uint64(row.PagingFence): //nolint:gosec // a fence is not negative
	case isClaim:
		row.PagingFrom = now.Add(deploymentTime)
	default:
		return // the next claim must still see that the fence is not of this release
	}
	row.PagingFence = int64(row.State.Fence) //nolint:gosec // at most countersign.MaxInteger
}
