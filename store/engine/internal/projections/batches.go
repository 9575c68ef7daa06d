package projections

import (
	"cmp"
	"context"
	"slices"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/checkpoints"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

var (
	checkpointHead = table.With(checkpointOf, table.Show("projection owner_id through version"))
	ownerClosing   = table.With(schema.OwnerByID, table.Show("owner_id closed"))
	recordsAfter   = table.NewQuery(schema.HistoryTable, "owner_key", "position", table.Confirmed,
		table.Show(recordColumns), table.MaxBytes(durable.MaxPageBytes))
	recordAt = table.NewQuery(schema.HistoryTable, "owner_key position", "", table.Confirmed, table.Show(recordColumns))
)

const recordColumns = "owner_key position schema_version codec_version bytes"

// batches implements [checkpoints.Store], for checkpoints without pages.
type batches struct{ *Projections }

// Batches returns the operations on many owners at once.
func Batches(p *Projections) checkpoints.Store { return batches{p} }

// ReadBacklogs implements [checkpoints.Store].
//
// When commands come one by one, a projection usually lacks one record of one owner. The row cache says where that
// record probably is, so the same round trip reads it. The rows of that read decide whether the guess was right.
func (b batches) ReadBacklogs(
	ctx context.Context, name string, ids []string, withEntries bool,
) ([]*checkpoints.Backlog, error) {
	if err := b.check(ctx, nil); err != nil {
		return nil, err
	}
	newest := table.Find(recordAt)
	if len(ids) == 1 { // many owners share the round trip of ReadRecords
		if seen, _ := txn.RecallOwner(b.rows, ids[0]); seen.Position > 0 {
			newest.Add(schema.RecordRow{Owner: seen.Key, Record: durable.Record{Position: seen.Position}})
		}
	}
	queries := checkpointQueries{paged: schema.PagedOf, whole: checkpointHead, owner: schema.OwnerByID}
	if withEntries { // the row of a checkpoint with pages can have megabytes, so find those first
		stored, err := checkpointQueries{paged: schema.PagedOf}.readMany(ctx, b.db, name, ids)
		if err != nil {
			return nil, err
		}
		ids = slices.DeleteFunc(slices.Clone(ids), func(id string) bool { return stored[id].paged.Projection != "" })
		queries = readUnpaged
	}
	stored, err := queries.readMany(ctx, b.db, name, ids, &newest.Read)
	if err != nil {
		return nil, err
	}
	backlogs := make([]*checkpoints.Backlog, 0, len(ids))
	for _, id := range ids {
		c := stored[id]
		head, err := c.owner.Head()
		if err != nil || c.paged.Projection != "" {
			continue // ReadProgress handles this owner, or reports its error
		}
		backlog := &checkpoints.Backlog{Head: head, Checkpoint: c.newest(), OwnerKey: c.owner.Key}
		for row := range newest.Each {
			if row.Owner == c.owner.Key && row.Position == head.Position && backlog.CountRecords() == 1 {
				backlog.Records = []durable.Record{row.Record}
			}
		}
		backlogs = append(backlogs, backlog)
	}
	return backlogs, nil
}

// ReadRecords implements [checkpoints.Store].
func (b batches) ReadRecords(ctx context.Context, backlogs []*checkpoints.Backlog, limit int) error {
	if err := b.check(ctx, nil); err != nil || len(backlogs) == 0 {
		return err
	}
	// MongoDB needs the fewest queries for many ranges if they ascend and have no limit of rows.
	backlogs = slices.Clone(backlogs)
	slices.SortFunc(backlogs, func(x, y *checkpoints.Backlog) int { return cmp.Compare(x.OwnerKey, y.OwnerKey) })
	history := table.Find(recordsAfter)
	byKey := make(map[int64]*checkpoints.Backlog, len(backlogs))
	for _, backlog := range backlogs {
		byKey[backlog.OwnerKey] = backlog
		history.Add(schema.RecordRow{Owner: backlog.OwnerKey, Record: durable.Record{Position: backlog.Checkpoint.Through}})
		if backlog.CountRecords() > uint64(limit) {
			history.Limit = limit
		}
	}
	if err := b.db.Read(ctx, &history.Read); err != nil {
		return err
	}
	for row := range history.Each {
		backlog := byKey[row.Owner]
		next := backlog.Checkpoint.Through + uint64(len(backlog.Records)) + 1 // an erasure under way leaves gaps
		if row.Position == next && next <= backlog.Head.Position {
			backlog.Records = append(backlog.Records, row.Record)
		}
	}
	return nil
}

// SaveCheckpoints implements [checkpoints.Store]. It saves all or none.
//
// It need not look for pages: the checkpoints had none when they were read, and whoever adds pages also moves the whole
// checkpoint. It locks no owner, so that commands don't wait. An erasure can therefore commit right after the check.
// That erasure lists its owner in the feed again, and the projection then forgets the owner.
func (b batches) SaveCheckpoints(ctx context.Context, name string, fence uint64, changes []checkpoints.Change) error {
	if err := b.check(ctx, nil); err != nil || len(changes) == 0 {
		return err
	}
	ids := make([]string, len(changes))
	for i, change := range changes {
		ids[i] = change.Owner
	}
	queries := checkpointQueries{observer: schema.ObserverByName, whole: lockCheckpointHead, owner: ownerClosing}
	return b.change(ctx, name, func(ctx context.Context, tx driver.Tx) error {
		stored, err := queries.readMany(ctx, tx, name, ids)
		if err != nil {
			return err
		}
		now, err := tx.Now(ctx)
		if err != nil {
			return err
		}
		insert := table.Insert(schema.CheckpointTable)
		put := table.Put(schema.CheckpointTable)
		for _, change := range changes {
			c := stored[change.Owner]
			if err := c.checkFence(fence); err != nil {
				return err
			}
			isErased := c.owner.Closed == schema.OwnerErased
			if c.through() != change.From || isErased != change.WasErased {
				return c.conflict(change.From)
			}
			if c.whole.Projection == "" { // a missing row is not locked, so a rival's insert must fail this one
				insert.Add(c.newRow(change.Checkpoint, now))
			} else {
				put.Add(c.newRow(change.Checkpoint, now))
			}
		}
		return tx.Write(ctx, insert.Write, put.Write)
	})
}

// readMany is [checkpointQueries.read] for many owners, with the same order of locks. It reads no pages.
// The same round trip carries out the further reads.
func (q checkpointQueries) readMany(
	ctx context.Context, r driver.Reader, name string, ids []string, further ...*driver.Read,
) (map[string]*storedCheckpoint, error) {
	if len(ids) == 0 {
		return nil, nil
	}
	var reads []*driver.Read
	observer := findIf(&reads, q.observer, schema.ObserverRow{State: eventlog.ObserverState{Key: projection.Key(name)}})
	paged := findEach(&reads, q.paged, ids, func(id string) schema.PagedRow {
		return schema.PagedRow{Projection: name, Owner: id}
	})
	whole := findEach(&reads, q.whole, ids, func(id string) schema.CheckpointRow {
		return schema.CheckpointRow{Projection: name, Owner: id}
	})
	owners := findEach(&reads, q.owner, ids, func(id string) schema.OwnerRow { return schema.OwnerRow{ID: id} })
	if err := r.Read(ctx, append(reads, further...)...); err != nil {
		return nil, err
	}
	observerRow := firstRow(observer)
	stored := make(map[string]*storedCheckpoint, len(ids))
	for _, id := range ids {
		stored[id] = &storedCheckpoint{projection: name, ownerID: id, observer: observerRow}
	}
	for _, row := range allRows(paged) {
		stored[row.Owner].paged = row
	}
	for _, row := range allRows(whole) {
		stored[row.Owner].whole = row
	}
	for _, row := range allRows(owners) {
		stored[row.ID].owner = row
	}
	return stored, nil
}

// findEach is [findIf] with a look-up for each owner.
func findEach[R any](reads *[]*driver.Read, q *table.Query[R], ids []string, lookUp func(id string) R) *table.Read[R] {
	if q == nil {
		return nil
	}
	read := table.Find(q)
	for _, id := range ids {
		read.Add(lookUp(id))
	}
	*reads = append(*reads, &read.Read)
	return read
}

func allRows[R any](read *table.Read[R]) []R {
	if read == nil {
		return nil
	}
	return read.Rows()
}
