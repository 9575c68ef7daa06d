package projections

import (
	"context"
	"slices"

	"github.com/countersign/countersign/durable/proof"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/checkpoints"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

var (
	fenceOf         = table.NewQuery(schema.ObserverTable, "observer_key", "", table.Show("fence"))
	lockThrough     = table.With(lockCheckpoint, table.Show("through"))
	ownerClosing    = table.With(schema.OwnerByID, table.Show("owner_id closed"))
	closingsOfMoved = table.NewQuery(schema.OwnerTable, "moved", "", table.Show("owner_id closed"))
	closingsAfter   = table.NewQuery(schema.OwnerTable, "", "number", table.Show("owner_id closed"))
)

// SaveCheckpoints implements [checkpoints.Store]. It saves all or none.
//
// It locks the checkpoints that exist, because a delivery locks nothing else: with the lock of the observer, concurrent
// deliveries would commit one after another. A new checkpoint needs no look-up, since its insert fails on a rival's.
//
// It need not look for pages: the checkpoints had none when they were read, and whoever adds pages also moves the whole
// checkpoint. It locks no owner, so that commands don't wait. An erasure can therefore commit right after the check.
// That erasure lists its owner in the feed again, and the projection then forgets the owner.
func (b batches) SaveCheckpoints(ctx context.Context, name string, fence uint64, changes []checkpoints.Change) error {
	if err := b.check(ctx, nil); err != nil || len(changes) == 0 {
		return err
	}
	isRepeated := false
	return b.change(ctx, name, func(ctx context.Context, tx driver.Tx) error {
		var reads []*driver.Read
		observer := findIf(&reads, schema.ObserverByName, observerOf(name))
		var known []string
		for i := range changes {
			if !changes[i].IsNew || isRepeated {
				known = append(known, changes[i].Owner)
			}
		}
		isRepeated = true
		whole := findCheckpoints(&reads, lockCheckpointHead, name, known)
		erased, err := findErased(ctx, tx, changes, reads)
		if err != nil {
			return err
		}
		stored := storedCheckpoint{projection: name, observer: firstRow(observer)}
		if err := stored.checkFence(fence); err != nil {
			return err
		}
		now, err := tx.Now(ctx)
		if err != nil {
			return err
		}
		saved := make(map[string]uint64, len(known))
		for row := range whole.Each {
			saved[row.Owner] = row.Through
		}
		insert := table.Insert(schema.CheckpointTable)
		put := table.Put(schema.CheckpointTable)
		for _, change := range changes {
			through, exists := saved[change.Owner]
			stored.ownerID, stored.whole.Through = change.Owner, through
			if through != change.From || erased[change.Owner] && !change.WasErased {
				return stored.conflict(change.From)
			}
			if exists {
				put.Add(stored.newRow(change.Checkpoint, now))
			} else { // a missing row is not locked, so a rival's insert must fail this one
				insert.Add(stored.newRow(change.Checkpoint, now))
			}
		}
		return tx.Write(ctx, insert.Write, put.Write)
	})
}

// DeferCheckpoint implements [checkpoints.Port]. Its commit makes the checks of [Projections.SaveCheckpoint]. Like a
// page, it need not look for pages.
func DeferCheckpoint(
	ctx context.Context, db driver.Driver, name string, fence uint64, read *checkpoints.Backlog, next proof.Checkpoint,
) (bool, error) {
	if read.ObserverKey == 0 {
		return false, nil
	}
	now, err := db.Now(ctx)
	if err != nil {
		return false, err
	}
	stored := storedCheckpoint{projection: name, ownerID: read.Head.Owner}
	assumed := []*driver.Read{txn.Assume(fenceOf, schema.ObserverRow{Key: read.ObserverKey, State: eventlog.ObserverState{Fence: fence}})}
	write := table.Insert[schema.CheckpointRow]
	if !read.IsNew {
		assumed = append(assumed, txn.Assume(lockThrough, stored.newRow(read.Checkpoint, now)))
		write = table.Put[schema.CheckpointRow]
	}
	return txn.Defer(ctx, db, assumed, write(schema.CheckpointTable, stored.newRow(next, now)).Write)
}

// findErased returns a set that has each owner of the changes which was erased since its head was read. It carries out
// the earlier reads first, in the same round trip.
//
// An erasure gives its owner a new entry in the feed. So if the heads are from the feed, it is enough to read the
// entries that were added since, unless those are more than the owners.
func findErased(
	ctx context.Context, r driver.Reader, changes []checkpoints.Change, earlier []*driver.Read,
) (map[string]bool, error) {
	tail := changes[0].FeedTail
	for i := range changes {
		tail = min(tail, changes[i].FeedTail)
	}
	if tail > 0 && len(changes) > fewOwners {
		moved := table.Find(closingsOfMoved, schema.OwnerRow{Moved: 1})
		listed := table.Find(closingsAfter, schema.OwnerRow{Number: int64(tail)}) //nolint:gosec // it is below 2^63
		moved.Limit, listed.Limit = len(changes), len(changes)
		if err := r.Read(ctx, append(earlier, &moved.Read, &listed.Read)...); err != nil {
			return nil, err
		}
		if max(moved.Found.Len(), listed.Found.Len()) < len(changes) {
			return erasedAmong(slices.Concat(moved.Rows(), listed.Rows())), nil
		}
		earlier = nil
	}
	ids := make([]string, len(changes))
	for i := range changes {
		ids[i] = changes[i].Owner
	}
	owners := findOwners(&earlier, ownerClosing, ids)
	if err := r.Read(ctx, earlier...); err != nil {
		return nil, err
	}
	return erasedAmong(owners.Rows()), nil
}

func erasedAmong(owners []schema.OwnerRow) map[string]bool {
	erased := map[string]bool{}
	for i := range owners {
		if owners[i].Closed == schema.OwnerErased {
			erased[owners[i].ID] = true
		}
	}
	return erased
}
