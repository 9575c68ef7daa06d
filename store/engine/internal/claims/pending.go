package claims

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
	queues []batch
	until  time.Time
}

// keepPending replaces the batches that the next claims for the same triggers try first.
func (s *searchState) keepPending(triggers []string, queues []batch) {
	for _, b := range queues {
		for i := range b.triggers { // more can be due by then
			b.triggers[i].addSections(schema.ReadySection, schema.DelayedSection, schema.LeasedSection)
			b.triggers[i].bounds = nil
		}
	}
	s.updateHints(triggers, func(h *claimHints) { h.pending = pendingBatches{queues, time.Now().Add(pendingLifetime)} })
}

// takePending removes the next of these batches.
func (s *searchState) takePending(triggers []string) (next batch, ok bool) {
	s.updateHints(triggers, func(h *claimHints) {
		ok = len(h.pending.queues) > 0 && time.Now().Before(h.pending.until)
		if ok {
			next = h.pending.queues[0]
			h.pending.queues = h.pending.queues[1:]
		}
	})
	return next, ok
}
