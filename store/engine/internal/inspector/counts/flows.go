package counts

import (
	"context"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/flows"
	"github.com/countersign/countersign/store/engine/internal/inspector/deadlocks"
	"github.com/countersign/countersign/store/engine/internal/inspector/history"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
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

// mostSuspects is with how many parents a count begins its search. It takes the oldest, and deadlocked ones soon are the oldest.
const mostSuspects = 2_000

// suspectsOf returns the counted flows that await children while another flow waits for their order key. Each cycle has such a flow.
func suspectsOf(tallies []*tally) (suspects []schema.OccurrenceRow) {
	for _, t := range tallies {
		for _, parent := range t.orderedParents {
			if t.orders[parent.orderKey].HasWaiter || t.hasMoreReady {
				suspects = append(suspects, schema.OccurrenceRowAt(t.Queue, parent.number))
			}
		}
	}
	slices.SortFunc(suspects, jobqueue.CompareRecording)
	return suspects[:min(len(suspects), mostSuspects)]
}

// countDeadlocks gives each trigger its deadlocked flows. tallies has whole queues, and their order keys.
func countDeadlocks(ctx context.Context, db driver.Reader, scopes map[int64]countersign.Scope, tallies []*tally, now time.Time) error {
	found, err := deadlocks.Find(ctx, db, scopes, suspectsOf(tallies), now)
	if len(found) == 0 {
		return err
	}
	byKey := talliesByKey(tallies)
	for _, flow := range found {
		if t := byKey[flow.Row.QueueTrigger()]; t != nil { // otherwise the trigger is newer than the count
			t.deadlocked = append(t.deadlocked, flow.Row.IdempotencyID)
		}
	}
	return nil
}

// FindDeadlocks returns the deadlocked flows that a status would count.
// It counts only the kinds that have a ready flow. In the others, nothing waits for an order key.
func FindDeadlocks(ctx context.Context, db driver.Reader, scopes map[int64]countersign.Scope, triggers []schema.QueueTriggerRow) ([]deadlocks.Flow, error) {
	ready := table.Find(jobqueue.JobsInPhase)
	ready.Limit = 1
	for _, t := range triggers {
		ready.Add(t.In(schema.Ready))
	}
	if err := db.Read(ctx, &ready.Read); err != nil || ready.Found.Len() == 0 {
		return nil, err
	}
	var tallies []*tally
	for row := range ready.Each {
		tallies = append(tallies, &tally{QueueTriggerRow: schema.QueueTriggerRow{Queue: row.Queue, Trigger: row.Trigger}})
	}
	now, err := db.Now(ctx)
	if err != nil {
		return nil, err
	}
	if err := countJobs(ctx, db, tallies, countedPhases{explained: jobqueue.Unfinished}, now, false); err != nil {
		return nil, err
	}
	if err := countMoreDelayed(ctx, db, tallies, now); err != nil {
		return nil, err
	}
	return deadlocks.Find(ctx, db, scopes, suspectsOf(tallies), now)
}

// A count looks for old steps in so many of the oldest held or failing flows: of each trigger, and of all together.
const (
	mostCheckedOfTrigger = history.BatchSize
	mostChecked          = 8 * history.BatchSize
)

// countOldSteps counts the held and failing flows that have an [inspect.OldStep]. It reads nothing unless one of them is old enough.
func countOldSteps(ctx context.Context, db driver.Reader, scopes map[int64]countersign.Scope, tallies []*tally, now time.Time) error {
	var places []schema.OccurrenceRow
	for _, t := range tallies {
		slices.Sort(t.oldFlows)
		for _, number := range t.oldFlows[:min(len(t.oldFlows), mostCheckedOfTrigger)] {
			places = append(places, schema.OccurrenceRowAt(t.Queue, number))
		}
		t.oldFlows = nil // a survey keeps its tallies
	}
	if len(places) == 0 {
		return nil
	}
	slices.SortFunc(places, jobqueue.CompareRecording)
	names := table.Find(schema.OccurrenceNames, places[:min(len(places), mostChecked)]...)
	if err := db.Read(ctx, &names.Read); err != nil {
		return err
	}
	rows := names.Rows()
	flows := make([]occurrence.ReadOccurrence, len(rows))
	for i, row := range rows {
		flows[i] = occurrence.ReadOccurrence{Scope: scopes[row.Queue], ID: occurrence.ID(scopes[row.Queue], row.Trigger, row.IdempotencyID)}
	}
	found, err := history.FindOldSteps(ctx, db, flows, now)
	byKey := talliesByKey(tallies)
	for i, row := range rows {
		if _, isOld := found[flows[i].ID]; isOld {
			byKey[row.QueueTrigger()].oldSteps++
		}
	}
	return err
}
