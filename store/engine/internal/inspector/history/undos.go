package history

import (
	"context"
	"slices"

	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// ReadUndos returns the [inspect.Undos] of each flow that has a history, by flow id. It keeps only one history and one
// page in memory.
func ReadUndos(ctx context.Context, db driver.Reader, flows []occurrence.ReadOccurrence) (map[string]inspect.Undos, error) {
	found := map[string]inspect.Undos{}
	var current []receipt.Receipt // of one flow
	endFlow := func() {
		if len(current) > 0 {
			found[current[0].Key.Occurrence] = inspect.UndosOf(current)
		}
		current = nil
	}
	for some := range slices.Chunk(flows, table.PageRows) {
		keys := make([]receipt.Key, len(some))
		for i, flow := range some {
			keys[i] = receipt.Key{Namespace: jobstep.Namespace(flow.Scope), Occurrence: flow.ID}
		}
		err := jobqueue.WholeReceipts.Each(ctx, db, jobqueue.ReceiptsOf(keys), func(r receipt.Receipt) bool {
			if len(current) > 0 && current[0].Key.Occurrence != r.Key.Occurrence {
				endFlow()
			}
			current = append(current, r)
			return true
		})
		if err != nil {
			return nil, err
		}
	}
	endFlow()
	return found, nil
}
