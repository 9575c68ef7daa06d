package projections

import (
	"cmp"
	"context"
	"slices"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/durable/proof"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/checkpoints"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

var (
	checkpointHead = table.With(checkpointOf, table.Show("projection owner_id through version"))
	positionOf     = table.With(checkpointOf, table.Show("owner_id through version"))
	recordsAfter   = table.NewQuery(schema.HistoryTable, "owner_key", "position", table.Confirmed,
		table.Show(recordColumns), table.MaxBytes(durable.MaxPageBytes))
	recordAt  = table.NewQuery(schema.HistoryTable, "owner_key position", "", table.Confirmed, table.Show(recordColumns))
	recordsAt = table.With(recordAt, table.Confirmed, table.MaxBytes(durable.MaxPageBytes))
)

const recordColumns = "owner_key position schema_version codec_version bytes"

// fewOwners is up to how many owners are read by their ids, which costs less than the reads that could spare that.
const fewOwners = 16

// batches implements [checkpoints.Store], for checkpoints without pages.
type batches struct{ *Projections }

// Batches returns the operations on many owners at once.
func Batches(p *Projections) checkpoints.Store { return batches{p} }

// ReadBacklogs implements [checkpoints.Store].
//
// When commands come one by one, a projection usually lacks one record of one owner. The row cache says where that
// record probably is, so the same round trip reads it. The rows of that read decide whether the guess was right.
func (b batches) ReadBacklogs(ctx context.Context, req checkpoints.ReadBacklogs) ([]*checkpoints.Backlog, error) {
	if err := b.check(ctx, nil); err != nil {
		return nil, err
	}
	name, ids := req.Projection, req.Owners
	if len(ids) > fewOwners && req.Heads.HasAll(ids) {
		return b.readListed(ctx, req)
	}
	newest := table.Find(recordAt)
	if len(ids) == 1 && req.Earlier == nil { // many owners share the round trip of ReadRecords
		if seen, _ := txn.RecallOwner(b.rows, ids[0]); seen.Position > 0 {
			newest.Add(schema.RecordRow{Owner: seen.Key, Record: durable.Record{Position: seen.Position}})
		}
	}
	queries := checkpointQueries{paged: schema.PagedOf, whole: checkpointHead, owner: schema.OwnerByID}
	if req.WithEntries { // the row of a checkpoint with pages can have megabytes, so find those first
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
		backlog := &checkpoints.Backlog{Head: head, Checkpoint: c.newest(), OwnerKey: c.owner.Key, IsNew: c.whole.Projection == ""}
		if earlier := req.Earlier; earlier != nil {
			backlog.ObserverKey = earlier.ObserverKey
			if earlier.Checkpoint.Through == backlog.Checkpoint.Through && uint64(len(earlier.Records)) == backlog.CountRecords() {
				backlog.Records = earlier.Records
			}
		}
		for row := range newest.Each {
			if row.Owner == c.owner.Key && row.Position == head.Position && backlog.CountRecords() == 1 {
				backlog.Records = []durable.Record{row.Record}
			}
		}
		backlogs = append(backlogs, backlog)
	}
	return backlogs, nil
}

// readListed is [batches.ReadBacklogs] for owners whose heads the feed has handed on. It makes one look-up for each,
// and one more if the projection has ever split a checkpoint.
//
// Its reads need not be of one state. Only a runner with the current fence can split a checkpoint, and that runner
// delivers no owner of a page. A head can be older than its checkpoint, which leaves nothing to apply.
func (b batches) readListed(ctx context.Context, req checkpoints.ReadBacklogs) ([]*checkpoints.Backlog, error) {
	var reads []*driver.Read
	observer := findIf(&reads, schema.ObserverByName, observerOf(req.Projection))
	var whole *table.Read[schema.CheckpointRow]
	if !req.WithEntries {
		whole = findCheckpoints(&reads, positionOf, req.Projection, req.Owners)
	}
	if err := b.db.Read(ctx, reads...); err != nil {
		return nil, err
	}
	ids := req.Owners
	observerRow := firstRow(observer)
	if observerRow.PagedNext > 0 {
		stored, err := checkpointQueries{paged: schema.PagedOf}.readMany(ctx, b.db, req.Projection, ids)
		if err != nil {
			return nil, err
		}
		ids = slices.DeleteFunc(slices.Clone(ids), func(id string) bool { return stored[id].paged.Projection != "" })
	}
	if req.WithEntries { // only now, because the row of a split checkpoint can have megabytes
		reads = nil
		whole = findCheckpoints(&reads, checkpointOf, req.Projection, ids)
		if err := b.db.Read(ctx, reads...); err != nil {
			return nil, err
		}
	}
	saved := make(map[string]proof.Checkpoint, whole.Found.Len())
	for row := range whole.Each {
		saved[row.Owner] = checkpointIn(row)
	}
	backlogs := make([]*checkpoints.Backlog, len(ids))
	for i, id := range ids {
		listed := req.Heads.ByOwner[id]
		head := durable.Head{Owner: id, Mode: durable.Snapshot, Position: listed.Position, Erased: listed.IsErased}
		if listed.HasHistory {
			head.Mode = durable.EventHistory
		}
		checkpoint, isSaved := saved[id]
		backlogs[i] = &checkpoints.Backlog{
			Head: head, Checkpoint: checkpoint, OwnerKey: listed.Key, ObserverKey: observerRow.Key,
			IsNew: !isSaved, FeedTail: req.Heads.Tail,
		}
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
	singles := table.Find(recordsAt) // a look-up by the whole key costs less than a range
	ranges := table.Find(recordsAfter)
	byKey := make(map[int64]*checkpoints.Backlog, len(backlogs))
	for _, backlog := range backlogs {
		byKey[backlog.OwnerKey] = backlog
		if backlog.CountRecords() == 1 && len(backlogs) > fewOwners {
			singles.Add(schema.RecordRow{Owner: backlog.OwnerKey, Record: durable.Record{Position: backlog.Head.Position}})
			continue
		}
		ranges.Add(schema.RecordRow{Owner: backlog.OwnerKey, Record: durable.Record{Position: backlog.Checkpoint.Through}})
		if backlog.CountRecords() > uint64(limit) {
			ranges.Limit = limit
		}
	}
	if err := b.db.Read(ctx, &singles.Read, &ranges.Read); err != nil {
		return err
	}
	for _, history := range []*table.Read[schema.RecordRow]{singles, ranges} {
		for _, row := range history.Rows() {
			backlog := byKey[row.Owner]
			next := backlog.Checkpoint.Through + uint64(len(backlog.Records)) + 1 // an erasure under way leaves gaps
			if row.Position == next && next <= backlog.Head.Position {
				backlog.Records = append(backlog.Records, row.Record)
			}
		}
	}
	return nil
}

// readMany is [checkpointQueries.read] for many owners, without the observer and the pages.
// The same round trip carries out the further reads.
func (q checkpointQueries) readMany(
	ctx context.Context, r driver.Reader, name string, ids []string, further ...*driver.Read,
) (map[string]*storedCheckpoint, error) {
	if len(ids) == 0 {
		return nil, nil
	}
	var reads []*driver.Read
	paged := findEach(&reads, q.paged, ids, func(id string) schema.PagedRow {
		return schema.PagedRow{Projection: name, Owner: id}
	})
	whole := findCheckpoints(&reads, q.whole, name, ids)
	owners := findOwners(&reads, q.owner, ids)
	if err := r.Read(ctx, append(reads, further...)...); err != nil {
		return nil, err
	}
	stored := make(map[string]*storedCheckpoint, len(ids))
	for _, id := range ids {
		stored[id] = &storedCheckpoint{projection: name, ownerID: id}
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

func findCheckpoints(
	reads *[]*driver.Read, q *table.Query[schema.CheckpointRow], name string, ids []string,
) *table.Read[schema.CheckpointRow] {
	return findEach(reads, q, ids, func(id string) schema.CheckpointRow {
		return schema.CheckpointRow{Projection: name, Owner: id}
	})
}

func findOwners(reads *[]*driver.Read, q *table.Query[schema.OwnerRow], ids []string) *table.Read[schema.OwnerRow] {
	return findEach(reads, q, ids, func(id string) schema.OwnerRow { return schema.OwnerRow{ID: id} })
}

func allRows[R any](read *table.Read[R]) []R {
	if read == nil {
		return nil
	}
	return read.Rows()
}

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

var unlistedOwners = table.NewQuery(schema.OwnerTable, "moved", "", table.Show("owner_id"))

// ReadUnlistedOwners returns the owners whose latest commit has no number in the feed yet. It has no limit, so call it
// right after a read of the feed, which numbers all owners that are not locked.
func ReadUnlistedOwners(ctx context.Context, db driver.Reader) ([]string, error) {
	moved := table.Find(unlistedOwners, schema.OwnerRow{Moved: 1})
	if err := db.Read(ctx, &moved.Read); err != nil {
		return nil, err
	}
	var ids []string
	for owner := range moved.Each {
		ids = append(ids, owner.ID)
	}
	return ids, nil
}
