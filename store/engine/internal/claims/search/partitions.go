package search

import (
	"math"
	"strings"
	"time"

	"github.com/countersign/countersign/store/engine/internal/schema"
)

// If the database has partitions, a claim takes the jobs of one queue. Its search costs reads for each queue that is
// due. So the next claims go on with the other queues that it has found, and don't search again.

// pendingLifetime bounds how long a kind that has become due since the search has to wait for the next search.
const pendingLifetime = time.Second

// pendingBatches are the batches that a search has found and its claim has not tried. Each has the kinds of one queue.
type pendingBatches struct {
	queues []Batch
	until  time.Time
}

// KeepPending replaces the batches that the next claims for the same kinds try first.
func (s *State) KeepPending(kinds []string, queues []Batch) {
	for _, b := range queues {
		for i := range b.Kinds { // more can be due by then
			b.Kinds[i].AddSections(schema.ReadySection, schema.DelayedSection, schema.LeasedSection)
			b.Kinds[i].Bounds = nil
		}
	}
	s.updateHints(kinds, func(h *claimHints) { h.pending = pendingBatches{queues, time.Now().Add(pendingLifetime)} })
}

// TakePending removes the next of these batches.
func (s *State) TakePending(kinds []string) (next Batch, ok bool) {
	s.updateHints(kinds, func(h *claimHints) {
		ok = len(h.pending.queues) > 0 && time.Now().Before(h.pending.until)
		if ok {
			next = h.pending.queues[0]
			h.pending.queues = h.pending.queues[1:]
		}
	})
	return next, ok
}

// firstByQueue returns the first n kinds of each of the first queues. These queues all have the highest priority.
//
// The later lines of a queue go with its first one. But a line keeps its own place if another queue is ahead of it at a
// named limit. Otherwise any other job of a tenant, such as an urgent one, would win it that limit out of turn.
func (l *DueList) firstByQueue(queues, n int) (ranked [][]RankedKind) {
	l.mu.Lock()
	defer l.mu.Unlock()
	positions := map[int64]int{} // in ranked
	fronts := limitFronts{}
	for i, line := range l.queues {
		isBehindOthers := fronts.join(line.key)
		if at, ok := positions[line.key.Queue]; ok && !isBehindOthers {
			ranked[at] = firstOf(l.rank(ranked[at], i, n), n)
		} else if len(ranked) < queues && line.priority() == l.queues[0].priority() {
			positions[line.key.Queue] = len(ranked)
			ranked = append(ranked, l.rank(nil, i, n))
		}
	}
	return ranked
}

// limitFronts has, for each named limit, the queue that is the first to wait for it.
type limitFronts map[string]int64

// join adds the next line, and reports whether another queue is ahead of it at one of its limits.
func (f limitFronts) join(l Line) (isBehindOthers bool) {
	if l.limits == "" {
		return false
	}
	for name := range strings.SplitSeq(l.limits, "\x00") {
		front, ok := f[name]
		if !ok {
			f[name] = l.Queue
		} else if front != l.Queue {
			isBehindOthers = true
		}
	}
	return isBehindOthers
}

// highestOutside returns the highest priority that another queue has, or math.MinInt.
func (l *DueList) highestOutside(queue int64) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, line := range l.queues {
		if line.key.Queue != queue {
			return line.priority()
		}
	}
	return math.MinInt
}
