package search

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

// A Batch is the triggers that one transaction of a claim locks. If each of them has a job to give, a claim needs no others.
type Batch struct {
	Triggers []DueTrigger    // in the order of their keys
	Outside  []RankedTrigger // those that come next
	// LeftOut is the highest priority of the queues that were left out because they can be on other servers, or math.MinInt.
	LeftOut int
	// IsOneOfMany says that the scope is large, and has due triggers for further batches.
	IsOneOfMany bool
	// These are those of the search.
	fullKinds   []string
	Seen        limits.Seen
	ExpectsRoom bool
}

// rankTriggers returns the first triggers of the list, for each batch: twice as many as it needs.
func (s *Search) rankTriggers() [][]RankedTrigger {
	n := 2 * s.batchSize
	if s.large == nil {
		n = s.list.len()
	}
	if s.Handle.Partition != nil {
		return s.list.firstByQueue(queuesPerSearch, n)
	}
	if ranked := s.list.first(n); len(ranked) > 0 {
		return [][]RankedTrigger{ranked}
	}
	return nil
}

// newBatch takes the first of some triggers, which were probed. In a small scope, it also takes all with due jobs that are ordered by
// time, because nothing tells their highest priority.
func (s *Search) newBatch(ranked []RankedTrigger, turnsBefore uint64) Batch {
	b := Batch{LeftOut: math.MinInt, fullKinds: s.fullKinds, Seen: s.seen, ExpectsRoom: s.expectsRoom}
	if s.Handle.Partition != nil {
		b.LeftOut = s.list.highestOutside(ranked[0].Key.Queue)
	}
	for i, t := range ranked {
		if i < s.batchSize || (s.large == nil && t.IsTimed) {
			due := *s.probed[t.Key]
			due.Standing = t.Standing
			due.LastTurn += turnsBefore
			b.Triggers = append(b.Triggers, due)
		} else {
			b.Outside = append(b.Outside, t)
		}
	}
	b.IsOneOfMany = s.large != nil && len(b.Outside) > 0
	slices.SortFunc(b.Triggers, func(a, b DueTrigger) int { return a.Key().Compare(b.Key()) })
	return b
}
