package lease

import (
	"sync/atomic"
)

// A History is what the transactions of a scope's claims pass on to each other. Losing it costs time, and no work. It is safe for
// concurrent use, and the zero value is empty.
type History struct {
	busy     busyJobs
	orders   slotOrders
	warnings defaultWarnings

	jobBytes atomic.Int64 // the mean size of the jobs that were locked last, or 0
	lastJobs atomic.Int64 // how many the last successful claim has leased

	// isBypassing says that the last claim has waited in vain for one trigger, or skipped it, and has got the jobs of another.
	isBypassing atomic.Bool
}

// expectedJobs returns how many jobs a claim should be prepared to take.
func (h *History) expectedJobs() int { return 2 * int(h.lastJobs.Load()) }
