package lease

import (
	"slices"
	"sync/atomic"

	"github.com/countersign/countersign/store/engine/internal/claims/search"
)

// A History is what the transactions of a scope's claims pass on to each other. Losing it costs time, and no work. It is safe for
// concurrent use, and the zero value is empty.
type History struct {
	busy     busyJobs
	contests contests
	orders   slotOrders

	jobBytes atomic.Int64 // the mean size of the jobs that were locked last, or 0
	lastJobs atomic.Int64 // how many the last successful claim has leased

	// stuck is the number of the first job of a trigger for whose lock a claim has waited in vain, or 0. As long as nobody takes that
	// job, claims don't wait again, because that would hold up their other triggers.
	stuck atomic.Uint64
}

// expectedJobs returns how many jobs a claim should be prepared to take.
func (h *History) expectedJobs() int { return 2 * int(h.lastJobs.Load()) }

// isStuck reports whether a batch has that trigger, with the same first job.
func (h *History) isStuck(b search.Batch) bool {
	number := h.stuck.Load()
	return number != 0 && slices.ContainsFunc(b.Triggers, func(t search.DueTrigger) bool { return t.Heads()[0].Number == number })
}

// noteStuck follows a claim that has skipped locked triggers instead of waiting for them.
func noteStuck(h *History, c *claim) {
	h.stuck.Store(0)
	for _, due := range c.batch.Triggers {
		if t := c.trigger(due.Key()); t == nil || !c.book.HasAllOf(t.Trigger) {
			h.stuck.Store(due.Heads()[0].Number)
		}
	}
}
