package counts

import (
	"context"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/flows"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
)

// mostListed is how many flows of one trigger are counted in each [flowstore.List].
const mostListed = 1_000

// countListed counts the flows with unread signals or a warning. It needs the deadlocked flows, and reads nothing if no trigger has flows.
func countListed(ctx context.Context, db driver.Reader, scopes map[int64]countersign.Scope, tallies []*tally) error {
	var ranges []flows.ListRange
	for _, t := range tallies {
		if !jobstep.IsFlow(t.Trigger) {
			continue
		}
		for _, list := range []flowstore.List{flowstore.ListOfUnread, flowstore.ListOfWarnings} {
			ranges = append(ranges, flows.ListRange{List: list, Scope: scopes[t.Queue], Queue: t.Queue, Trigger: t.Trigger})
		}
	}
	if len(ranges) == 0 {
		return nil
	}
	found, err := flows.ReadLists(ctx, db, ranges, mostListed)
	byKey := talliesByKey(tallies)
	isSeen := map[jobqueue.JobKey]bool{}
	for _, flow := range found {
		t := byKey[flow.Job.QueueTrigger()]
		addListed(&t.listed, flow)
		if !isSeen[jobqueue.KeyOf(flow.Job)] && !t.isStuck(flow.Job) {
			t.listed.NotStuck++
		}
		isSeen[jobqueue.KeyOf(flow.Job)] = true
	}
	return err
}

func addListed(counts *inspect.ListedFlows, flow flows.Listed) {
	switch {
	case flow.List == flowstore.ListOfWarnings:
		counts.Warned++
	case slices.Contains(jobqueue.Unfinished, flow.Job.Phase):
		counts.Unread++
		counts.Overlooking++
	default:
		counts.Unread++
	}
	if flow.Warning.IsLarge {
		counts.Large = append(counts.Large, flow.Job.IdempotencyID)
	}
	if flow.Warning.IsIdle {
		counts.Idle = append(counts.Idle, flow.Job.IdempotencyID)
	}
	counts.IsCut = max(counts.Unread, counts.Warned) == mostListed
}

// isStuck reports whether a flow is counted as held or deadlocked.
func (t *tally) isStuck(flow schema.OccurrenceRow) bool {
	if flow.Phase > schema.Delayed {
		return false
	}
	return (len(flow.Acts) > 0 && !flow.DecodeActs().HeldSince.IsZero()) || slices.Contains(t.deadlocked, flow.IdempotencyID)
}
