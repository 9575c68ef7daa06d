package outcomes

import (
	"cmp"
	"context"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var latestFlows = table.With(jobqueue.PlacesAfter, table.Reversed, table.Show("queue_key number trigger_id phase at idempotency_id last_error"))

// phasesOfStreaks has the pruned flows too. They have no error, so they end a streak: they may have completed.
var phasesOfStreaks = []schema.Phase{schema.Completed, schema.Completed + schema.Pruned}

// FindStreaks implements [inspect.Reader.FindFailureStreaks] for triggers of flows. scopes has their queues.
func FindStreaks(ctx context.Context, db driver.Reader, scopes map[int64]countersign.Scope, triggers []schema.QueueTriggerRow, length int) ([]inspect.FailureStreak, error) {
	var ranges []dueRange
	for _, t := range triggers {
		for _, phase := range phasesOfStreaks {
			ranges = append(ranges, dueRange{t.Key(), phase})
		}
	}
	search := streakSearch{db: db, scopes: scopes, since: math.MinInt64, length: length}
	found, err := search.find(ctx, ranges)
	if err != nil {
		return nil, err
	}
	var streaks []inspect.FailureStreak
	for _, failed := range found {
		isWaiting, err := hasWaitingPeer(ctx, db, triggers, failed)
		if err != nil {
			return nil, err
		}
		if !isWaiting {
			streaks = append(streaks, search.streakOf(failed))
		}
	}
	return streaks, nil
}

// A streakSearch reads the latest flow of each range. That rules out a healthy kind, so only a kind that fails costs
// more. Its streak can only be in the ranges with the latest of those flows.
type streakSearch struct {
	db     driver.Reader
	scopes map[int64]countersign.Scope
	since  int64 // flows that have ended before are left out; in µs
	length int
}

// find returns the flows of each streak, the latest first.
func (s streakSearch) find(ctx context.Context, ranges []dueRange) ([][]schema.OccurrenceRow, error) {
	heads, err := s.readHeads(ctx, ranges)
	if err != nil {
		return nil, err
	}
	merge := table.Merge[schema.OccurrenceRow, dueRange]{Query: latestFlows, RangeOf: rangeOf, Compare: compareLatestFirst}
	var streaks [][]schema.OccurrenceRow
	for _, trigger := range slices.Sorted(maps.Keys(heads)) {
		if heads[trigger][0].LastError == "" {
			continue
		}
		var lookUps []schema.OccurrenceRow
		for _, head := range heads[trigger] {
			lookUps = append(lookUps, rangeOf(head).lookUp(s.since))
		}
		latest, err := merge.First(ctx, s.db, lookUps, s.length)
		if err != nil {
			return nil, err
		}
		if len(latest) == s.length && haveAllFailed(latest) {
			streaks = append(streaks, latest)
		}
	}
	return streaks, nil
}

// readHeads reads the latest flow of each range. For each trigger, it returns as many of them as a streak has, the
// latest first.
func (s streakSearch) readHeads(ctx context.Context, ranges []dueRange) (map[string][]schema.OccurrenceRow, error) {
	heads := map[string][]schema.OccurrenceRow{}
	for some := range slices.Chunk(ranges, table.PageRows) {
		read := table.Find(latestFlows)
		read.Limit = 1
		for _, r := range some {
			read.Add(r.lookUp(s.since))
		}
		if err := s.db.Read(ctx, &read.Read); err != nil {
			return nil, err
		}
		for row := range read.Each {
			latest := heads[row.Trigger]
			if i, _ := slices.BinarySearchFunc(latest, row, compareLatestFirst); i < s.length {
				latest = slices.Insert(latest, i, row)
				heads[row.Trigger] = latest[:min(len(latest), s.length)]
			}
		}
	}
	return heads, nil
}

func compareLatestFirst(a, b schema.OccurrenceRow) int {
	return cmp.Or(cmp.Compare(b.At, a.At), jobqueue.CompareRecording(b, a))
}

func haveAllFailed(flows []schema.OccurrenceRow) bool {
	return !slices.ContainsFunc(flows, func(row schema.OccurrenceRow) bool { return row.LastError == "" })
}

func (s streakSearch) streakOf(flows []schema.OccurrenceRow) inspect.FailureStreak {
	streak := inspect.FailureStreak{Trigger: flows[0].Trigger}
	for _, row := range flows {
		streak.Flows = append(streak.Flows, inspect.FailedFlow{
			Scope:         s.scopes[row.Queue],
			IdempotencyID: row.IdempotencyID,
			EndedAt:       time.UnixMicro(row.At).UTC(),
			Error:         row.LastError,
		})
	}
	return streak
}

// maxPeerCandidates is how many jobs each of the two searches of [hasWaitingPeer] looks at.
const maxPeerCandidates = 1_000

var (
	lastDueFirst = table.With(jobqueue.PlacesAfter, table.Reversed)
	jobsAfter    = table.NewQuery(schema.OccurrenceTable, "queue_key", "number", table.Show("queue_key number trigger_id phase"))
)

// waitingPhases lacks Leased. While a busy kind fails, some flow that began among the latest failures is always
// running.
var waitingPhases = []schema.Phase{schema.Ready, schema.Delayed}

// hasWaitingPeer reports whether a flow of a streak's kind began between its first and its last flow, and still waits.
// The streak may then be only the quick ends of a healthy kind, whose other orders wait for their payments.
//
// No index has the flows of a kind by their start, so there are two bounded searches:
//
//  1. The kind's waiting flows, those that are due last first. That settles it if the kind has few.
//  2. The jobs of all kinds that began with the streak. That settles it if the streak began within a short time.
//
// If both reach their bound without a peer, the answer is false, so that a limit of the search silences no alarm.
func hasWaitingPeer(ctx context.Context, db driver.Reader, triggers []schema.QueueTriggerRow, failed []schema.OccurrenceRow) (bool, error) {
	first := slices.MinFunc(failed, jobqueue.CompareRecording)
	last := slices.MaxFunc(failed, jobqueue.CompareRecording)
	isPeer := func(row schema.OccurrenceRow) bool {
		isAmong := jobqueue.CompareRecording(first, row) < 0 && jobqueue.CompareRecording(row, last) < 0
		return isAmong && row.Trigger == first.Trigger && slices.Contains(waitingPhases, row.Phase)
	}
	var ofWaiting, ofStarts []schema.OccurrenceRow // the look-ups of the searches
	for _, t := range triggers {
		if t.Trigger != first.Trigger {
			continue
		}
		for _, phase := range waitingPhases {
			ofWaiting = append(ofWaiting, dueRange{t.Key(), phase}.lookUp(math.MinInt64))
		}
		ofStarts = append(ofStarts, schema.OccurrenceRowAt(t.Queue, first.Number-1))
	}

	byDueTime := table.Merge[schema.OccurrenceRow, dueRange]{Query: lastDueFirst, RangeOf: rangeOf, Compare: compareLatestFirst}
	waiting, err := byDueTime.First(ctx, db, ofWaiting, maxPeerCandidates)
	if found := slices.ContainsFunc(waiting, isPeer); found || err != nil || len(waiting) < maxPeerCandidates {
		return found, err
	}
	byStart := table.Merge[schema.OccurrenceRow, int64]{
		Query:   jobsAfter,
		RangeOf: func(row schema.OccurrenceRow) int64 { return row.Queue },
		Compare: jobqueue.CompareRecording,
		Within:  func(row schema.OccurrenceRow) bool { return row.Number <= last.Number },
	}
	started, err := byStart.First(ctx, db, ofStarts, maxPeerCandidates)
	return slices.ContainsFunc(started, isPeer), err
}
