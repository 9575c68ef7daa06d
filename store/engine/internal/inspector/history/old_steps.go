package history

import (
	"context"
	"slices"
	"time"

	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/table"
)

const (
	// BatchSize is how many histories one read has. Each can be long.
	BatchSize = 32
	// historyBytesAtOnce is how large they can be together. Larger ones are read one by one.
	historyBytesAtOnce = 8 << 20
)

var someHistories = table.With(receiptsAfter, table.MaxBytes(historyBytesAtOnce))

// FindOldSteps returns the [inspect.OldStep] of each flow that has one, by flow id.
func FindOldSteps(ctx context.Context, db driver.Reader, flows []occurrence.ReadOccurrence, now time.Time) (map[string]inspect.OldStep, error) {
	rounds, err := ReadRounds(ctx, db, flows)
	if err != nil {
		return nil, err
	}
	var starts []receipt.Receipt
	for _, flow := range flows {
		if round := rounds[flow.ID]; now.Sub(round.BeganAt) > flowstore.KeyLifetime { // no step is older than its round
			starts = append(starts, receipt.Receipt{Key: StartOfRound(flow, round.Number)})
		}
	}
	found := map[string]inspect.OldStep{}
	for some := range slices.Chunk(starts, BatchSize) {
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
