package lease

import (
	"slices"

	"github.com/countersign/countersign/store/engine/internal/claims/search"
	"github.com/countersign/countersign/store/engine/internal/schema"
)

// Within a priority, the queue that has waited longest gets the next job. It waits since its first due job was recorded, or since a
// claim has last served it, whichever is later. That time is its turn, and has the unit of jobs' numbers.
//
// A claim stores the turn in the row of the trigger that it serves, which it has locked anyway. So the rotation holds over all processes,
// and survives them. It does so only if another queue waits for that priority: a lone queue needs no write, and urgent jobs don't
// cost their queue its turn among the others.
//
// An index of all ready jobs by queue would cost every job a write, and could not skip the backlog of a full trigger.

// findLines returns the lines of the claim's triggers and of those outside, ascending. It returns nil if the rule can go by their queues.
// That includes a lone queue, whose jobs keep the order of their recording unless its kinds share a limit.
func (c *claim) findLines() (lines []search.Line) {
	if c.batch.Seen.IsEmpty() {
		return nil
	}
	for _, t := range c.triggers {
		lines = append(lines, search.LineOf(c.batch.Seen, t.Key()))
	}
	for _, t := range c.batch.Outside {
		lines = append(lines, search.LineOf(c.batch.Seen, t.Key))
	}
	slices.SortFunc(lines, search.Line.Compare)
	sharesLimits := slices.ContainsFunc(c.triggers, func(t *claimTrigger) bool { return t.LinesRotate })
	if lines[0].Queue == lines[len(lines)-1].Queue && !sharesLimits {
		return nil
	}
	return slices.Compact(lines)
}

// queueForRule returns the [queuerules.Lane].Queue of a trigger.
func (c *claim) queueForRule(key schema.QueueTriggerKey) int64 {
	if c.lines == nil {
		return key.Queue
	}
	i, _ := slices.BinarySearchFunc(c.lines, search.LineOf(c.batch.Seen, key), search.Line.Compare)
	return int64(i)
}

// useTurn sends the line of a trigger to the back, because it has got a job.
func (c *claim) useTurn(t *claimTrigger, priority int) {
	if t.LinesRotate && priority <= max(t.RivalLine, t.RivalKind) {
		c.lastTurn = max(c.lastTurn+1, schema.NumberAt(c.now)) // the clock can stand still, or be set back
		t.Turn = c.lastTurn
	}
}

func (c *claim) hasSeveralQueues() bool {
	return c.lines != nil || c.triggers[0].Queue != c.triggers[len(c.triggers)-1].Queue
}
