package search

import (
	"time"

	"github.com/countersign/countersign/store/engine/internal/schema"
)

// If the database has partitions, a claim takes the jobs of one queue. Its search costs reads for each queue that is due. So
// the next claims go on with the other queues that it has found, and don't search again.

// pendingLifetime bounds how long a trigger that has become due since the search has to wait for the next search.
const pendingLifetime = time.Second

// pendingBatches are the batches that a search has found and its claim has not tried. Each has the triggers of one queue.
type pendingBatches struct {
	queues []Batch
	until  time.Time
}

// KeepPending replaces the batches that the next claims for the same triggers try first.
func (s *State) KeepPending(triggers []string, queues []Batch) {
	for _, b := range queues {
		for i := range b.Triggers { // more can be due by then
			b.Triggers[i].AddSections(schema.ReadySection, schema.DelayedSection, schema.LeasedSection)
			b.Triggers[i].Bounds = nil
		}
	}
	s.updateHints(triggers, func(h *claimHints) { h.pending = pendingBatches{queues, time.Now().Add(pendingLifetime)} })
}

// TakePending removes the next of these batches.
func (s *State) TakePending(triggers []string) (next Batch, ok bool) {
	s.updateHints(triggers, func(h *claimHints) {
		ok = len(h.pending.queues) > 0 && time.Now().Before(h.pending.until)
		if ok {
			next = h.pending.queues[0]
			h.pending.queues = h.pending.queues[1:]
		}
	})
	return next, ok
}
