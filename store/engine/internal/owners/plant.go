package owners

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// Plant replaces the rows of an owner with those of an image, without asking the rules.
func Plant(ctx context.Context, o *Owners, img durable.Image) error {
	mode := slices.Index(schema.Modes, img.Mode)
	if mode < 1 {
		return fmt.Errorf("engine: an owner with the mode %q: %w", img.Mode, errors.ErrUnsupported)
	}
	err := o.db.Transact(ctx, func(ctx context.Context, tx driver.Tx) error {
		owner := table.Find(schema.LockOwner, schema.OwnerRow{ID: img.Owner})
		if err := tx.Read(ctx, &owner.Read); err != nil {
			return err
		}
		now, err := tx.Now(ctx)
		if err != nil {
			return err
		}
		key := o.keyMaker.NewKey(now, img.Owner)
		for row := range owner.Each {
			key = row.Key
		}
		for _, t := range []*driver.Table{&schema.HistoryTable.Table, &schema.SnapshotTable.Table, &schema.InboxTable.Table, &schema.OutboxTable.Table, &schema.ReceiptTable.Table} {
			if _, err := tx.DeleteAll(ctx, t, key); err != nil {
				return err
			}
		}
		history := table.Put(schema.HistoryTable)
		snapshots := table.Put(schema.SnapshotTable)
		inbox := table.Put(schema.InboxTable)
		outbox := table.Put(schema.OutboxTable)
		receipts := table.Put(schema.ReceiptTable)
		for _, r := range img.History {
			history.Add(schema.RecordRow{Owner: key, Record: r, CommittedAt: now})
		}
		if img.Snapshot != nil {
			snapshots.Add(schema.RecordRow{Owner: key, Record: *img.Snapshot, CommittedAt: now})
		}
		for _, r := range img.Inbox {
			inbox.Add(schema.NewInboxRow(key, r, now))
		}
		received := map[string]string{}
		for _, r := range img.Receipts {
			received[r.EffectID] = r.ID
			receipts.Add(schema.ReceiptRow{Owner: key, Receipt: r, CommittedAt: now})
		}
		for _, e := range img.Outbox {
			outbox.Add(schema.NewEffectRow(key, e, received[e.ID], now))
		}
		return tx.Write(ctx, table.Put(schema.OwnerTable, schema.OwnerRow{Key: key, ID: img.Owner, Mode: int64(mode), Position: img.Position, Fence: img.Fence, Moved: 1}).Write,
			history.Write, snapshots.Write, inbox.Write, outbox.Write, receipts.Write)
	})
	_, unusable := errors.AsType[*store.UnusableError](err)
	if _, exists := errors.AsType[*driver.ExistsError](err); exists || unusable {
		return fmt.Errorf("engine: %w: %w", errors.ErrUnsupported, err)
	}
	return err
}
