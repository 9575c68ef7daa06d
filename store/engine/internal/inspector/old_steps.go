package inspector

import (
	"context"
	"slices"
	"time"

	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/port/inspect"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

const (
	// historiesAtOnce is how many histories one read has. Each can be long.
	historiesAtOnce = 32

	// A count looks for old steps in so many of the oldest held or failing flows: of each trigger, and of all together.
	mostCheckedOfTrigger = historiesAtOnce
	mostChecked          = 8 * historiesAtOnce
)

var _ inspect.OldStepReader = (*inspector)(nil)

// FindOldSteps implements [inspect.OldStepReader].
func (in *inspector) FindOldSteps(ctx context.Context, flows []occurrence.ReadOccurrence, now time.Time) (map[string]inspect.OldStep, error) {
	return findOldSteps(ctx, in.db, flows, now)
}

func findOldSteps(ctx context.Context, db driver.Reader, flows []occurrence.ReadOccurrence, now time.Time) (map[string]inspect.OldStep, error) {
	found := map[string]inspect.OldStep{}
	for some := range slices.Chunk(flows, historiesAtOnce) {
		read := table.Find(schema.EffectReceiptsOf)
		for _, flow := range some {
			read.Add(receipt.Receipt{Key: receipt.Key{Namespace: jobstep.Namespace(flow.Scope), Occurrence: flow.ID}})
		}
		if err := db.Read(ctx, &read.Read); err != nil {
			return nil, err
		}
		histories := map[string][]receipt.Receipt{}
		for r := range read.Each {
			histories[r.Key.Occurrence] = append(histories[r.Key.Occurrence], r)
		}
		for id, receipts := range histories {
			if step, isOld := inspect.FindOldStep(receipts, now); isOld {
				found[id] = step
			}
		}
	}
	return found, nil
}

// countOldSteps counts the held and failing flows that have an [inspect.OldStep]. It reads nothing unless one of them is old enough.
func countOldSteps(ctx context.Context, db driver.Reader, scopes scopesByKey, tallies []*tally, now time.Time) error {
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
	slices.SortFunc(places, compareRecording)
	names := table.Find(schema.OccurrenceNames, places[:min(len(places), mostChecked)]...)
	if err := db.Read(ctx, &names.Read); err != nil {
		return err
	}
	rows := names.Rows()
	flows := make([]occurrence.ReadOccurrence, len(rows))
	for i, row := range rows {
		flows[i] = occurrence.ReadOccurrence{Scope: scopes[row.Queue], ID: occurrence.ID(scopes[row.Queue], row.Trigger, row.IdempotencyID)}
	}
	found, err := findOldSteps(ctx, db, flows, now)
	byKey := talliesByKey(tallies)
	for i, row := range rows {
		if _, isOld := found[flows[i].ID]; isOld {
			byKey[row.QueueTrigger()].oldSteps++
		}
	}
	return err
}
