package claims

import (
	"math"
	"slices"

	"github.com/countersign/countersign/occurrence"
	queuerules "github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/store/engine/internal/limits"
)

const (
	// leastBatch is how many due triggers a batch has at least, if there are so many. Some may turn out to be full.
	leastBatch = 8
	// queuesPerSearch is how many batches a search makes at a time if the database has partitions.
	queuesPerSearch = 32
)

// A batch is the triggers that one transaction of a claim locks. If each of them has a job to give, a claim needs no others.
type batch struct {
	triggers []dueTrigger    // in the order of their keys
	outside  []rankedTrigger // those that come next
	// leftOut is the highest priority of the queues that were left out because they can be on other servers, or math.MinInt.
	leftOut int
	// isOneOfMany says that the scope is large, and has due triggers for further batches.
	isOneOfMany bool
	// These are those of the search.
	fullKinds   []string
	seen        limits.Seen
	expectsRoom bool
}

// rankTriggers returns the first triggers of the list, for each batch: twice as many as it needs.
func (s *search) rankTriggers() [][]rankedTrigger {
	n := 2 * s.batchSize
	if s.large == nil {
		n = s.list.len()
	}
	if s.claimer.handle.Partition != nil {
		return s.list.firstByQueue(queuesPerSearch, n)
	}
	if ranked := s.list.first(n); len(ranked) > 0 {
		return [][]rankedTrigger{ranked}
	}
	return nil
}

// newBatch takes the first of some triggers, which were probed. In a small scope, it also takes all with due jobs that are ordered by
// time, because nothing tells their highest priority.
func (s *search) newBatch(ranked []rankedTrigger, turnsBefore uint64) batch {
	b := batch{leftOut: math.MinInt, fullKinds: s.fullKinds, seen: s.seen, expectsRoom: s.expectsRoom}
	if s.claimer.handle.Partition != nil {
		b.leftOut = ranked[0].rival
	}
	for i, t := range ranked {
		if i < s.batchSize || (s.large == nil && t.isTimed) {
			due := *s.probed[t.key]
			due.standing = t.standing
			due.lastTurn += turnsBefore
			b.triggers = append(b.triggers, due)
		} else {
			b.outside = append(b.outside, t)
		}
	}
	b.isOneOfMany = s.large != nil && len(b.outside) > 0
	slices.SortFunc(b.triggers, func(a, b dueTrigger) int { return a.Key().Compare(b.Key()) })
	return b
}

// outsideLanes returns a lane for each trigger outside the batch, with its head as the only candidate. So the rule itself tells
// whether the batch is enough: it picks none of these.
func (c *claim) outsideLanes() (lanes []*queuerules.Lane) {
	for _, t := range c.outside {
		settings := occurrence.Settings{AttemptLimit: 1, LiveLeases: 1}
		lanes = append(lanes, &queuerules.Lane{Queue: c.queueForRule(t.key), Turn: t.turn, KindTurn: t.kindTurn, Settings: settings, Candidates: []queuerules.Candidate{t.head}})
	}
	return lanes
}

// keepInBatch returns the picks that the claim can take although its batch lacks some triggers.
func (c *claim) keepInBatch(picks []queuerules.Pick) []queuerules.Pick {
	if len(picks) > 0 {
		// The higher priority of a queue that was left out comes first. But the first pick stays, because that queue may have no room.
		least := min(c.leftOut, picks[0].Priority)
		if i := slices.IndexFunc(picks, func(p queuerules.Pick) bool { return p.Priority < least }); i >= 0 {
			picks = picks[:i]
		}
	}
	isOutside := func(p queuerules.Pick) bool { return p.Lane.Admit == nil } // the lanes of the batch all ask the worker
	first := slices.IndexFunc(picks, isOutside)
	if first < 0 {
		return picks
	}
	c.needsMoreTriggers = true
	// If an earlier round has written leases, the claim ends with fewer than it could have. So it does if it has used up a named limit,
	// because the triggers outside may all wait for that one, or if its own have more keys.
	if len(c.claimed) > 0 || c.hasUsedUpLimit() || slices.ContainsFunc(c.triggers, (*claimTrigger).hasMoreKeys) {
		return picks[:first]
	}
	return slices.DeleteFunc(picks[:first], func(p queuerules.Pick) bool { return !p.Quarantine })
}
