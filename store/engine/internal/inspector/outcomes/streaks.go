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
