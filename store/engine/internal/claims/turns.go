package claims

import (
	"context"
	"errors"
	"time"

	"github.com/countersign/countersign/internal/port/jobhost"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
)

// If the database has partitions, a claim takes the jobs of one queue. Its search costs reads for each queue that is due. So
// the next claims go on with the other queues that it has found, and don't search again.

// laterTurnsLife bounds how long a trigger that has become due since the search is passed over.
const laterTurnsLife = time.Second

// laterTurns are the due triggers that a search has found and its claim has not come to, by queue.
type laterTurns struct {
	queues [][]dueTrigger
	until  time.Time
}

func (cl *Claimer) keepLaterTurns(req occurrence.ClaimOccurrences, state *scopeState, queues [][]dueTrigger) {
	if cl.handle.Partition == nil || cl.handle.Settlement != nil {
		return
	}
	for _, triggers := range queues {
		for i := range triggers { // more can be due by then
			triggers[i].phases = jobqueue.Unfinished
			triggers[i].floors = nil
		}
	}
	state.update(req.Triggers, func(m *claimMemory) { m.later = laterTurns{queues, time.Now().Add(laterTurnsLife)} })
}

// claimLaterTurn tries only one queue. If that has nothing, other workers have probably been to the rest too.
func (cl *Claimer) claimLaterTurn(ctx context.Context, req occurrence.ClaimOccurrences, link *jobhost.Link, state *scopeState) ([]occurrence.Claimed, error) {
	if cl.handle.Partition == nil || cl.handle.Settlement != nil {
		return nil, nil
	}
	var due []dueTrigger
	state.update(req.Triggers, func(m *claimMemory) {
		if len(m.later.queues) > 0 && time.Now().Before(m.later.until) {
			due = m.later.queues[0]
			m.later.queues = m.later.queues[1:]
		}
	})
	if due == nil {
		return nil, nil
	}
	c, err := cl.lease(ctx, req, link, due)
	if err == nil && len(c.claimed) > 0 {
		return c.claimed, nil
	}
	state.update(req.Triggers, func(m *claimMemory) { m.later = laterTurns{} })
	if _, isBusy := errors.AsType[*store.BusyError](err); isBusy && req.Wait > 0 {
		return nil, errTriggerLocked
	}
	return nil, err
}
