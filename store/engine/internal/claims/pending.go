package claims

import (
	"context"
	"time"

	"github.com/countersign/countersign/occurrence"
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

// usesPending reports whether claims pass their batches on. Those in a user's transaction don't.
func (cl *Claimer) usesPending() bool {
	return cl.handle.Partition != nil && cl.handle.Settlement == nil
}

func (cl *Claimer) keepPending(req occurrence.ClaimOccurrences, state *scopeState, queues []batch) {
	if !cl.usesPending() {
		return
	}
	for _, b := range queues {
		for i := range b.triggers { // more can be due by then
			b.triggers[i].addSections(schema.ReadySection, schema.DelayedSection, schema.LeasedSection)
			b.triggers[i].bounds = nil
		}
	}
	state.updateHints(req.Triggers, func(h *claimHints) { h.pending = pendingBatches{queues, time.Now().Add(pendingLifetime)} })
}

// claimPending tries the next pending batch. If that has nothing, other workers have probably been to the rest too, so it drops them.
func (cl *Claimer) claimPending(ctx context.Context, req occurrence.ClaimOccurrences, who claimant, state *scopeState) ([]occurrence.Claimed, error) {
	if !cl.usesPending() {
		return nil, nil
	}
	var due batch
	state.updateHints(req.Triggers, func(h *claimHints) {
		if len(h.pending.queues) > 0 && time.Now().Before(h.pending.until) {
			due = h.pending.queues[0]
			h.pending.queues = h.pending.queues[1:]
		}
	})
	if due.triggers == nil {
		return nil, nil
	}
	c, err := leaseBatch(ctx, cl, req, who, due)
	if err == nil && len(c.claimed) > 0 {
		noteClaim(state, c)
		who.link.SetReport(c.report(obstacles{}, true))
		return c.claimed, nil
	}
	state.updateHints(req.Triggers, func(h *claimHints) { h.pending = pendingBatches{} })
	if canWaitOut(req, err) {
		return nil, errTriggerLocked
	}
	return nil, err
}
