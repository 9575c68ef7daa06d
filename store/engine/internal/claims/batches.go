package claims

import (
	"context"
	"errors"
	"math/rand/v2"
	"reflect"
	"slices"
	"time"

	"github.com/countersign/countersign/internal/port/jobhost"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
)

// triggersPerClaim is how many triggers of different queues one transaction of a claim looks at.
const triggersPerClaim = 64

// inTurns divides triggers among transactions. Those of one queue stay together, so that priorities hold between them. Those
// of many queues are taken in turns, and one queue at a time if they can be on different servers.
func (cl *Claimer) inTurns(due []dueTrigger) [][]dueTrigger {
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
	turns := slices.Collect(slices.Chunk(slices.Concat(due[first:], due[:first]), triggersPerClaim))
	for _, some := range turns {
		slices.SortFunc(some, byKey)
	}
	return turns
}

// byQueue divides sorted triggers by their queues, and returns those in a random order.
func byQueue(due []dueTrigger) (turns [][]dueTrigger) {
	for i, t := range due {
		if i == 0 || t.Queue != due[i-1].Queue {
			turns = append(turns, nil)
		}
		turns[len(turns)-1] = append(turns[len(turns)-1], t)
	}
	rand.Shuffle(len(turns), reflect.Swapper(turns))
	return turns
}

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
