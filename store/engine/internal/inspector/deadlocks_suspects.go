package inspector

import (
	"context"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/internal/port/inspect"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// This file tells [findDeadlocks] where to begin: for counts, for their list, and for single jobs.

// mostSuspects is with how many parents a count begins its search. It takes the oldest, and deadlocked ones soon are the oldest.
const mostSuspects = 2_000

// suspectsOf returns the counted flows that await children while another flow waits for their order key. Each cycle has such a flow.
func suspectsOf(tallies []*tally) (suspects []schema.OccurrenceRow) {
	for _, t := range tallies {
		for _, parent := range t.orderedParents {
			if t.orders[parent.orderKey].hasWaiter || t.hasMoreReady {
				suspects = append(suspects, schema.OccurrenceRowAt(t.Queue, parent.number))
			}
		}
		t.orderedParents = nil // a survey keeps its tallies
	}
	slices.SortFunc(suspects, compareRecording)
	return suspects[:min(len(suspects), mostSuspects)]
}

// countDeadlocks gives each trigger its deadlocked flows. tallies has whole queues, and their order keys.
func countDeadlocks(ctx context.Context, db driver.Reader, scopes map[int64]countersign.Scope, tallies []*tally, now time.Time) error {
	found, err := findDeadlocks(ctx, db, scopes, suspectsOf(tallies), now)
	if len(found) == 0 {
		return err
	}
	byKey := talliesByKey(tallies)
	for _, flow := range found {
		if t := byKey[flow.row.QueueTrigger()]; t != nil { // otherwise the trigger is newer than the count
			t.deadlocked = append(t.deadlocked, flow.row.IdempotencyID)
		}
	}
	return nil
}

// listDeadlocked is ListJobs for deadlocked flows. It counts as a status does, so that the two agree.
func (in *inspector) listDeadlocked(ctx context.Context, req inspect.ListJobs) (page occurrence.Page, err error) {
	chosen, err := in.triggersOf(ctx, req)
	if err != nil {
		return page, err
	}
	isChosen := map[schema.QueueTriggerKey]bool{}
	for _, t := range chosen {
		if jobstep.IsFlow(t.Trigger) {
			isChosen[t.Key()] = true
		}
	}
	if len(isChosen) == 0 {
		return page, nil
	}
	all, err := in.triggersOf(ctx, inspect.ListJobs{Scopes: req.Scopes, Flows: true}) // a cycle can go through other kinds
	if err != nil {
		return page, err
	}
	found, err := findAllDeadlocks(ctx, in.db, in.scopes, all)
	if err != nil {
		return page, err
	}
	var places []schema.OccurrenceRow
	for _, flow := range found {
		if isChosen[flow.row.QueueTrigger()] {
			places = append(places, flow.row)
		}
	}
	return in.pageByRecording(ctx, req, places)
}

// findAllDeadlocks returns the deadlocked flows that a status would count.
// It counts only the kinds that have a ready flow. In the others, nothing waits for an order key.
func findAllDeadlocks(ctx context.Context, db driver.Reader, scopes map[int64]countersign.Scope, triggers []schema.QueueTriggerRow) ([]deadlockedFlow, error) {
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
	if err := countJobs(ctx, db, tallies, countedPhases{explained: jobqueue.Unfinished}, now); err != nil {
		return nil, err
	}
	if err := countMoreDelayed(ctx, db, tallies, now); err != nil {
		return nil, err
	}
	return findDeadlocks(ctx, db, scopes, suspectsOf(tallies), now)
}

// addDeadlocks completes the waits of those jobs that are deadlocked.
func (in *inspector) addDeadlocks(ctx context.Context, jobs []occurrence.Occurrence, byID map[string]inspect.JobWait, now time.Time) error {
	var suspects []schema.OccurrenceRow
	for _, o := range jobs {
		_, _, isChild := jobstep.ParseChildID(o.IdempotencyID)
		reason := byID[o.ID].Reason
		if (reason == jobwait.Children && (isChild || o.OrderKey != "")) || (reason == jobwait.Ordered && isChild) {
			suspects = append(suspects, schema.OccurrenceRowAt(in.keys[o.Scope], o.Number))
		}
	}
	found, err := findDeadlocks(ctx, in.db, in.scopes, suspects, now)
	for _, flow := range found {
		id := occurrence.ID(in.scopes[flow.row.Queue], flow.row.Trigger, flow.row.IdempotencyID)
		if wait, isAsked := byID[id]; isAsked {
			wait.Deadlock = flow.Deadlock
			byID[id] = wait
		}
	}
	return err
}
