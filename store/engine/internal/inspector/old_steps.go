package inspector

import (
	"context"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/port/flowstore"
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
	// historyBytesAtOnce is how large they can be together. Larger ones are read one by one.
	historyBytesAtOnce = 8 << 20

	// A count looks for old steps in so many of the oldest held or failing flows: of each trigger, and of all together.
	mostCheckedOfTrigger = historiesAtOnce
	mostChecked          = 8 * historiesAtOnce
)

var someHistories = table.With(receiptsAfter, table.MaxBytes(historyBytesAtOnce))

var _ inspect.OldStepReader = (*inspector)(nil)

// FindOldSteps implements [inspect.OldStepReader].
func (in *inspector) FindOldSteps(ctx context.Context, flows []occurrence.ReadOccurrence, now time.Time) (map[string]inspect.OldStep, error) {
	return findOldSteps(ctx, in.db, flows, now)
}

func findOldSteps(ctx context.Context, db driver.Reader, flows []occurrence.ReadOccurrence, now time.Time) (map[string]inspect.OldStep, error) {
	rounds, err := readRounds(ctx, db, flows)
	if err != nil {
		return nil, err
	}
	var starts []receipt.Receipt
	for _, flow := range flows {
		if round := rounds[flow.ID]; now.Sub(round.BeganAt) > flowstore.KeyLifetime { // no step is older than its round
			starts = append(starts, receipt.Receipt{Key: startOfRound(flow, round.Number)})
		}
	}
	found := map[string]inspect.OldStep{}
	for some := range slices.Chunk(starts, historiesAtOnce) {
		together := table.Find(someHistories, some...)
		if err := db.Read(ctx, &together.Read); err != nil {
			return nil, err
		}
		if !together.Read.Cut() {
			addOldSteps(found, together, now)
			continue
		}
		for _, start := range some {
			alone := table.Find(receiptsAfter, start)
			if err := db.Read(ctx, &alone.Read); err != nil {
				return nil, err
			}
			addOldSteps(found, alone, now)
		}
	}
	return found, nil
}

func addOldSteps(found map[string]inspect.OldStep, read *table.Read[receipt.Receipt], now time.Time) {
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
