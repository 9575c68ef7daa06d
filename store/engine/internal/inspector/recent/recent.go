// Package recent reads the last jobs of a job kind, for searches that have no index and must not grow with the queue:
// see [inspect.RecentJobs]. The inspector and the erasure of a data subject share it.
package recent

import (
	"context"
	"math"
	"slices"

	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// Columns are the columns of the rows that [Jobs] returns.
const Columns = "queue_key number trigger_id phase at order_key idempotency_id unique_key recorded_at"

var lastInPhase = table.NewQuery(
	schema.OccurrenceTable, "queue_key trigger_id phase", "at number", table.Reversed, table.Show(Columns),
)

// PhasesWithPayload are the phases of jobs that are not pruned. They are in the order in which most jobs pass them, so
// that a job which moves on during a search is found later.
var PhasesWithPayload = []schema.Phase{
	schema.Delayed, schema.Ready, schema.Leased, schema.Quarantined, schema.Cancelled, schema.Completed,
}

// Jobs returns the last jobs of a kind in each phase with a payload, and the phases that can have more.
func Jobs(
	ctx context.Context, db driver.Reader, queue int64, kind string,
) (rows []schema.OccurrenceRow, cut []schema.Phase, err error) {
	read := table.Find(lastInPhase)
	read.Limit = inspect.RecentJobsOfState
	for _, phase := range PhasesWithPayload {
		read.Add(schema.OccurrenceRow{Queue: queue, Item: schema.ItemOf(kind), Phase: phase, At: math.MinInt64})
	}
	if err := db.Read(ctx, &read.Read); err != nil {
		return nil, nil, err
	}
	counts := map[schema.Phase]int{}
	for row := range read.Each {
		counts[row.Phase]++
		if counts[row.Phase] == read.Limit {
			cut = append(cut, row.Phase)
		}
	}
	return read.Rows(), cut, nil
}

// Ticks returns the ticks of a schedule that are among the [Jobs] of its kind.
func Ticks(ctx context.Context, db driver.Reader, s schema.ScheduleRow) ([]schema.OccurrenceRow, error) {
	last, _, err := Jobs(ctx, db, s.Queue, s.Trigger)
	return slices.DeleteFunc(last, func(r schema.OccurrenceRow) bool {
		id, isTick := inspect.ScheduleOfTick(r.IdempotencyID)
		return !isTick || id != s.ID
	}), err
}
