package jobs

import (
	"context"
	"math"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	queuerules "github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var (
	placesInPhase   = schema.OccurrenceTable.Query("queue_key trigger_id phase", "").Show("queue_key trigger_id phase at")
	jobsOfTrigger   = schema.OccurrenceTable.Query("queue_key trigger_id", "").Show("queue_key trigger_id")
	dueTimesAfter   = schema.OccurrenceTable.Query("queue_key trigger_id phase", "at number").Show("queue_key trigger_id phase at due_at")
	openStates      = []occurrence.State{occurrence.Waiting, occurrence.InProgress, occurrence.Quarantined}
	allStates       = slices.Concat(openStates, []occurrence.State{occurrence.Completed, occurrence.Cancelled})
	defaultSettings = queuerules.WithDefaults(occurrence.Settings{})
)

// ListQueues implements [occurrence.Operations].
func (q *Queues) ListQueues(ctx context.Context) ([]countersign.Scope, error) {
	if err := q.check(ctx, nil); err != nil {
		return nil, err
	}
	var queues []schema.QueueRow
	all := []countersign.Scope{}
	err := table.Each(ctx, q.db, schema.QueueTable, func(row schema.QueueRow) {
		queues = append(queues, row)
		all = append(all, row.Scope)
	})
	if s := surveyOf(ctx, q); s != nil && err == nil {
		s.begin(queues)
	}
	return all, err
}

// ReadQueue implements [occurrence.Operations].
func (q *Queues) ReadQueue(ctx context.Context, scope countersign.Scope) ([]occurrence.TriggerStatus, error) {
	if err := q.check(ctx, scope.Check()); err != nil {
		return nil, err
	}
	states := allStates
	if s := surveyOf(ctx, q); s != nil {
		states = openStates
		found, ok, err := s.takeStatuses(ctx, q.db, scope)
		if ok || err != nil {
			return found, err
		}
	}
	known, err := q.readQueueTriggers(ctx, scope)
	if err != nil {
		return nil, err
	}
	byQueue, err := readStatuses(ctx, q.db, known.queueTriggers, states)
	if err != nil {
		return nil, err
	}
	all := []occurrence.TriggerStatus{}
	for _, statuses := range byQueue { // there is one queue at most
		all = statuses
	}
	return all, nil
}

// A tally is what was counted of a trigger in a queue.
type tally struct {
	schema.QueueTriggerRow
	counts       map[schema.Phase]int
	firstDelayed int64 // when the first delayed job is due
	hasJobs      bool  // in any phase, also one that was not counted
	waitingSince time.Time
}

// readStatuses returns the statuses of triggers by the keys of their queues, with the counts of some states. It leaves out triggers
// that have neither jobs nor settings.
func readStatuses(ctx context.Context, db driver.Reader, triggers []schema.QueueTriggerRow, states []occurrence.State) (map[int64][]occurrence.TriggerStatus, error) {
	tallies := make([]*tally, len(triggers))
	for i, row := range triggers {
		tallies[i] = &tally{QueueTriggerRow: row}
	}
	var phases []schema.Phase
	for _, state := range states {
		phases = append(phases, phasesOf[state]...)
	}
	if err := countJobs(ctx, db, tallies, phases); err != nil {
		return nil, err
	}
	if err := findUsedTriggers(ctx, db, tallies); err != nil {
		return nil, err
	}
	if err := findWaitingSince(ctx, db, tallies); err != nil {
		return nil, err
	}
	all := map[int64][]occurrence.TriggerStatus{}
	for _, t := range tallies {
		if t.hasJobs || t.hasSettings() {
			all[t.Queue] = append(all[t.Queue], t.status(states))
		}
	}
	return all, nil
}

func (t *tally) hasSettings() bool { return queuerules.WithDefaults(t.Settings) != defaultSettings }

func (t *tally) status(states []occurrence.State) occurrence.TriggerStatus {
	status := occurrence.TriggerStatus{
		Trigger:      t.Trigger,
		Settings:     queuerules.WithDefaults(t.Settings),
		Counts:       map[occurrence.State]int{},
		WaitingSince: t.waitingSince,
	}
	for _, state := range states {
		n := 0
		for _, p := range phasesOf[state] {
			n += t.counts[p]
		}
		if n > 0 {
			status.Counts[state] = min(n, occurrence.MaxCount)
		}
	}
	return status
}

func talliesByKey(tallies []*tally) map[schema.QueueTriggerKey]*tally {
	all := make(map[schema.QueueTriggerKey]*tally, len(tallies))
	for _, t := range tallies {
		all[t.Key()] = t
	}
	return all
}

// countedAtOnce is the most rows that one read of countJobs can return.
const countedAtOnce = 100_000

// countLimits are the limits for each phase with which countJobs tries. Most triggers have few jobs, so many fit into one read.
var countLimits = []int{16, 128, 1024, occurrence.MaxCount}

// countJobs counts the jobs of triggers in some phases. A trigger that reaches a limit is counted anew with the next one, so that all
// its counts come from one snapshot.
func countJobs(ctx context.Context, db driver.Reader, tallies []*tally, phases []schema.Phase) error {
	for _, limit := range countLimits {
		var cut []*tally
		for some := range slices.Chunk(tallies, max(countedAtOnce/(limit*len(phases)), 1)) {
			if err := countUpTo(ctx, db, some, phases, limit); err != nil {
				return err
			}
			for _, t := range some {
				if slices.ContainsFunc(phases, func(p schema.Phase) bool { return t.counts[p] == limit }) {
					cut = append(cut, t)
				}
			}
		}
		tallies = cut
	}
	return nil
}

func countUpTo(ctx context.Context, db driver.Reader, tallies []*tally, phases []schema.Phase, limit int) error {
	read := placesInPhase.Find()
	read.Limit = limit
	for _, t := range tallies {
		t.counts = map[schema.Phase]int{}
		for _, p := range phases {
			read.Add(t.In(p))
		}
	}
	if err := db.Read(ctx, &read.Read); err != nil {
		return err
	}
	byKey := talliesByKey(tallies)
	for row := range read.Each {
		t := byKey[row.QueueTrigger()]
		if row.Phase == schema.Delayed && t.counts[schema.Delayed] == 0 {
			t.firstDelayed = row.At
		}
		t.counts[row.Phase]++
		t.hasJobs = true
	}
	return nil
}

// findUsedTriggers sets hasJobs of the triggers whose jobs were not counted. The row of a trigger is created with its first job, or by
// ConfigureTrigger, whose mark stays until a job is claimed. So only triggers with that mark need a look-up.
func findUsedTriggers(ctx context.Context, db driver.Reader, tallies []*tally) error {
	first := jobsOfTrigger.Find()
	first.Limit = 1
	for _, t := range tallies {
		t.hasJobs = t.hasJobs || t.Leases != countAgain
		if !t.hasJobs && !t.hasSettings() {
			first.Add(t.In(0))
		}
	}
	if first.LookUps.Len() == 0 {
		return nil
	}
	if err := db.Read(ctx, &first.Read); err != nil {
		return err
	}
	byKey := talliesByKey(tallies)
	for row := range first.Each {
		byKey[row.QueueTrigger()].hasJobs = true
	}
	return nil
}

const (
	// mostPriorities is how many priorities of a trigger are looked at for [occurrence.TriggerStatus].WaitingSince.
	mostPriorities = 10

	// behindPriorities is greater than the place of every priority. Ready jobs that wait for their order key can lie behind it, again
	// in the order of their priorities.
	behindPriorities = occurrence.MaxPriority + 1
)

// findWaitingSince sets since when the first waiting job of each trigger is due.
func findWaitingSince(ctx context.Context, db driver.Reader, tallies []*tally) error {
	tallies = slices.DeleteFunc(slices.Clone(tallies), func(t *tally) bool { return t.counts[schema.Ready]+t.counts[schema.Delayed] == 0 })
	if len(tallies) == 0 {
		return nil
	}
	now, err := db.Now(ctx)
	if err != nil {
		return err
	}
	next := dueTimesAfter.Find()
	for _, t := range tallies {
		if t.counts[schema.Delayed] > 0 {
			t.noteDue(time.UnixMicro(t.firstDelayed).UTC(), now)
		}
		if t.counts[schema.Ready] > 0 {
			next.Add(t.readyAfter(math.MinInt64))
		}
	}
	byKey := talliesByKey(tallies)
	// All triggers take a step in each round, to the first job of their next priority.
	for round := 1; round <= 2*mostPriorities && next.LookUps.Len() > 0; round++ {
		firsts := next
		firsts.Limit = 1
		if err := db.Read(ctx, &firsts.Read); err != nil {
			return err
		}
		next = dueTimesAfter.Find()
		for row := range firsts.Each {
			t := byKey[row.QueueTrigger()]
			t.noteDue(row.DueAt, now)
			if round >= mostPriorities {
				row.At = max(row.At, behindPriorities)
			}
			next.Add(t.readyAfter(row.At))
		}
	}
	return nil
}

func (t *tally) noteDue(at, now time.Time) {
	if !at.After(now) && (t.waitingSince.IsZero() || at.Before(t.waitingSince)) {
		t.waitingSince = at
	}
}

// readyAfter returns the look-up for the ready jobs whose place is greater than at.
func (t *tally) readyAfter(at int64) schema.OccurrenceRow {
	row := t.In(schema.Ready)
	row.At = at
	row.Number = math.MaxInt64
	return row
}
