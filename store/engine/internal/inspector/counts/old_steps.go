package counts

import (
	"context"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/inspector/history"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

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
