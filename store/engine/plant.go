package engine

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
)

// Plant puts an image in place of an owner, without the checks of the rules. It is for
// tests of what reads damaged records. Of two records with the same id the last one
// stays. An image that no store can hold is an [errors.ErrUnsupported].
func Plant(ctx context.Context, s Store, img durable.Image) error {
	return plantOwner(ctx, s.Owners, img)
}

// plantOwner replaces the rows of an owner with those of an image, without asking the rules.
func plantOwner(ctx context.Context, o *Owners, img durable.Image) error {
	mode := slices.Index(modes, img.Mode)
	if mode < 1 {
		return fmt.Errorf("engine: an owner with the mode %q: %w", img.Mode, errors.ErrUnsupported)
	}
	err := o.db.Transact(ctx, func(ctx context.Context, tx driver.Tx) error {
		owner := lockOwner.find(ownerRow{ID: img.Owner})
		if err := tx.Read(ctx, &owner.Read); err != nil {
			return err
		}
		now, err := tx.Now(ctx)
		if err != nil {
			return err
		}
		key := newKey(now)
		for row := range owner.each {
			key = row.Key
		}
		for _, t := range []*driver.Table{&historyTable.Table, &snapshotTable.Table, &inboxTable.Table, &outboxTable.Table, &receiptTable.Table} {
			if _, err := tx.DeleteAll(ctx, t, key); err != nil {
				return err
			}
		}
		history, snapshots, inbox, outbox, receipts := historyTable.put(), snapshotTable.put(), inboxTable.put(), outboxTable.put(), receiptTable.put()
		for _, r := range img.History {
			history.add(recordRow{key, r, now})
		}
		if img.Snapshot != nil {
			snapshots.add(recordRow{key, *img.Snapshot, now})
		}
		for _, r := range img.Inbox {
			inbox.add(inboxRow{key, r, now})
		}
		received := map[string]string{}
		for _, r := range img.Receipts {
			received[r.EffectID] = r.ID
			receipts.add(receiptRow{key, r, now})
		}
		for _, e := range img.Outbox {
			outbox.add(newEffectRow(key, e, received[e.ID], now))
		}
		return tx.Write(ctx, ownerTable.put(ownerRow{Key: key, ID: img.Owner, Mode: int64(mode), Position: img.Position, Fence: img.Fence, Moved: 1}).Write,
			history.Write, snapshots.Write, inbox.Write, outbox.Write, receipts.Write)
	})
	_, unusable := errors.AsType[*store.UnusableError](err)
	if _, exists := errors.AsType[*driver.ExistsError](err); exists || unusable {
		return fmt.Errorf("engine: %w: %w", errors.ErrUnsupported, err)
	}
	return err
}
