package lease

import (
	"slices"

	"github.com/countersign/countersign/store/engine/internal/claims/search"
	"github.com/countersign/countersign/store/engine/internal/schema"
)

// Within a priority, the queue that has waited longest gets the next job. It waits since its first due job was
// recorded, or since a claim has last served it, whichever is later. That time is its turn, and has the unit of jobs'
// numbers.
//
// A claim stores the turn in the row of the kind that it serves, which it has locked anyway. So the rotation holds over
// all processes, and survives them. It does so only if another queue waits for that priority: a lone queue needs no
// write, and urgent jobs don't cost their queue its turn among the others.
//
// An index of all ready jobs by queue would cost every job a write, and could not skip the backlog of a full kind.

// findLines returns the lines of the claim's kinds and of those outside, ascending. It returns nil if the rule can go
// by their queues. That includes a lone queue, whose jobs keep the order of their recording unless its kinds share a
// limit.
func (c *claim) findLines() (lines []search.Line) {
	for _, k := range c.kinds {
		lines = append(lines, search.LineOf(c.batch.Seen, k.Key()))
	}
	for _, k := range c.batch.Outside {
		lines = append(lines, search.LineOf(c.batch.Seen, k.Key))
	}
	slices.SortFunc(lines, search.Line.Compare)
	sharesLimits := slices.ContainsFunc(c.kinds, func(k *claimKind) bool { return k.LinesRotate })
	if lines[0].Queue == lines[len(lines)-1].Queue && !sharesLimits {
		return nil
	}
	return slices.Compact(lines)
}

// queueForRule returns the [queuerules.Lane].Queue of a kind.
func (c *claim) queueForRule(key schema.QueueTriggerKey) int64 {
	if c.lines == nil {
		return key.Queue
	}
	i, _ := slices.BinarySearchFunc(c.lines, search.LineOf(c.batch.Seen, key), search.Line.Compare)
	return int64(i)
}

// useTurn sends the line of a kind to the back, because it has got a job.
func (c *claim) useTurn(k *claimKind, priority int) {
	if k.LinesRotate && priority <= max(k.RivalLine, k.RivalKind) {
		c.lastTurn = max(c.lastTurn+1, schema.NumberAt(c.now)) // the clock can stand still, or be set back
		k.Turn = c.lastTurn
	}
}

func (c *claim) hasSeveralQueues() bool {
	return c.lines != nil || c.kinds[0].Queue != c.kinds[len(c.kinds)-1].Queue
}
