package outcomes

import (
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/store/engine/internal/schema"
)

// A dueRange is the part of the due index for one phase of a trigger in a queue.
type dueRange struct {
	schema.QueueTriggerKey
	phase schema.Phase
}

func rangeOf(row schema.OccurrenceRow) dueRange { return dueRange{row.QueueTrigger(), row.Phase} }

// lookUp returns the look-up for the rows from a time on, in µs. No job has the number 0.
func (r dueRange) lookUp(from int64) schema.OccurrenceRow {
	return schema.OccurrenceRow{Queue: r.Queue, Item: schema.ItemOf(r.Trigger), Phase: r.phase, At: from}
}

// hasFlowResults reports whether the range has both completed and failed flows.
func (r dueRange) hasFlowResults() bool {
	return r.phase == schema.Completed && jobstep.IsFlow(r.Trigger)
}

// hasPrunedFlows reports whether the range has flows that have lost their errors, so that their outcomes are unknown.
func (r dueRange) hasPrunedFlows() bool {
	return r.phase == schema.Completed+schema.Pruned && jobstep.IsFlow(r.Trigger)
}

// outcome returns that of the range's jobs, other than failed flows.
func (r dueRange) outcome() inspect.Outcome {
	switch r.phase {
	case schema.Quarantined:
		return inspect.Failed
	case schema.Cancelled, schema.Cancelled + schema.Pruned:
		return inspect.Cancelled
	}
	return inspect.Completed
}

// outcomes returns all that the range's jobs can have.
func (r dueRange) outcomes() []inspect.Outcome {
	if r.hasFlowResults() || r.hasPrunedFlows() {
		return []inspect.Outcome{inspect.Completed, inspect.Failed}
	}
	return []inspect.Outcome{r.outcome()}
}
