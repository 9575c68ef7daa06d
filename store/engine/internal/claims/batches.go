package claims

import (
	"math"
	"slices"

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
	if s.handle.Partition != nil {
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
	if s.handle.Partition != nil {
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
