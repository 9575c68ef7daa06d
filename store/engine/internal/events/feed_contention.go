package events

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// On MongoDB, a transaction that numbers owners fails if a command commits to any of them meanwhile. Under steady
// traffic a large batch never succeeds, and the backlog only grows. So after a batch has failed as busy, the feed is
// numbered in small batches for a while.
const (
	contentionTime = time.Minute
	smallBatch     = 16
	maxSmallPass   = 100_000 // owners, to bound the memory of one pass; the next read of the feed goes on
)

var unlockedOwnerByKey = table.NewQuery(schema.OwnerTable, "owner_key", "", table.Locked, table.SkipLocked)

// list gives numbers to the owners that have moved since they were listed last. Those that a transaction has locked are
// left for the next time, or to a goroutine that waits for them if they are busy.
func (e *Events) list(ctx context.Context) error {
	if since := e.contendedAt.Load(); since != nil && time.Since(*since) < contentionTime {
		return e.listInSmallBatches(ctx)
	}
	err := e.listInLargeBatches(ctx)
	if _, isBusy := errors.AsType[*store.BusyError](err); !isBusy || e.settlement != nil || !e.batcher.IsRemote() {
		return err
	}
	e.contendedAt.Store(new(time.Now()))
	return e.listInSmallBatches(ctx)
}

// listInSmallBatches makes one pass over the owners that have moved by now, so it ends however fast they move again.
func (e *Events) listInSmallBatches(ctx context.Context) error {
	moved := table.Find(anyMoved, schema.OwnerRow{Moved: 1})
	moved.Limit = maxSmallPass
	if err := e.db.Read(ctx, &moved.Read); err != nil {
		return err
	}
	owners := moved.Rows()
	var listed []schema.OwnerRow
	for batch := range slices.Chunk(owners, smallBatch) {
		some, err := listUnlocked(ctx, e, table.Find(unlockedOwnerByKey, batch...))
		if err != nil {
			return err
		}
		listed = append(listed, some...)
	}
	e.noteSkipped(owners, listed)
	return nil
}
