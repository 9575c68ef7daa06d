package claims

import (
	"context"
	"math/rand/v2"
	"reflect"
	"slices"
	"time"

	"github.com/countersign/countersign/internal/port/jobhost"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
)

// triggersPerBatch is how many triggers of different queues one transaction of a claim locks.
const triggersPerBatch = 64

// splitIntoBatches divides due triggers among transactions, and sorts each batch by key. If all are in one queue, they stay together, so
// that priorities hold between them. If queues can be on different servers, each queue is a batch. Otherwise the batches begin at a
// random trigger, so that no queue is always last.
func (cl *Claimer) splitIntoBatches(due []dueTrigger) [][]dueTrigger {
	if len(due) == 0 {
		return nil
	}
	byKey := func(a, b dueTrigger) int { return a.Key().Compare(b.Key()) }
	slices.SortFunc(due, byKey)
	if due[0].Queue == due[len(due)-1].Queue {
		return [][]dueTrigger{due}
	}
	if cl.handle.Partition != nil {
		return byQueue(due)
	}
	first := int(rand.Uint32() % uint32(len(due)))
	batches := slices.Collect(slices.Chunk(slices.Concat(due[first:], due[:first]), triggersPerBatch))
	for _, batch := range batches {
		slices.SortFunc(batch, byKey)
	}
	return batches
}

// byQueue divides sorted triggers by their queues, and returns those in a random order.
func byQueue(due []dueTrigger) (batches [][]dueTrigger) {
	for i, t := range due {
		if i == 0 || t.Queue != due[i-1].Queue {
			batches = append(batches, nil)
		}
		batches[len(batches)-1] = append(batches[len(batches)-1], t)
	}
	rand.Shuffle(len(batches), reflect.Swapper(batches))
	return batches
}

// If the database has partitions, a claim takes the jobs of one queue. Its search costs reads for each queue that is due. So
// the next claims go on with the other queues that it has found, and don't search again.

// pendingLifetime bounds how long a trigger that has become due since the search has to wait for the next search.
const pendingLifetime = time.Second

// pendingBatches are the batches that a search has found and its claim has not tried. Each has the triggers of one queue.
type pendingBatches struct {
	queues [][]dueTrigger
	until  time.Time
}

// usesPending reports whether claims pass their batches on. Those in a user's transaction don't.
func (cl *Claimer) usesPending() bool {
	return cl.handle.Partition != nil && cl.handle.Settlement == nil
}

func (cl *Claimer) keepPending(req occurrence.ClaimOccurrences, state *scopeState, queues [][]dueTrigger) {
	if !cl.usesPending() {
		return
	}
	for _, triggers := range queues {
		for i := range triggers { // more can be due by then
			triggers[i].phases = jobqueue.Unfinished
			triggers[i].bounds = nil
		}
	}
	state.updateHints(req.Triggers, func(h *claimHints) { h.pending = pendingBatches{queues, time.Now().Add(pendingLifetime)} })
}

// claimPending tries the next pending batch. If that has nothing, other workers have probably been to the rest too, so it drops them.
func (cl *Claimer) claimPending(ctx context.Context, req occurrence.ClaimOccurrences, link *jobhost.Link, state *scopeState) ([]occurrence.Claimed, error) {
	if !cl.usesPending() {
		return nil, nil
	}
	var due []dueTrigger
	state.updateHints(req.Triggers, func(h *claimHints) {
		if len(h.pending.queues) > 0 && time.Now().Before(h.pending.until) {
			due = h.pending.queues[0]
			h.pending.queues = h.pending.queues[1:]
		}
	})
	if due == nil {
		return nil, nil
	}
	c, err := leaseBatch(ctx, cl, req, link, due)
	if err == nil && len(c.claimed) > 0 {
		return c.claimed, nil
	}
	state.updateHints(req.Triggers, func(h *claimHints) { h.pending = pendingBatches{} })
	if canWaitOut(req, err) {
		return nil, errTriggerLocked
	}
	return nil, err
}
