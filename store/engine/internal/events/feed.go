package events

import (
	"cmp"
	"context"
	"slices"
	"strconv"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// The feed is a sequence without stored events: each owner that has moved is one, with the number that it got when
// it was listed last. A commit only marks its owner as moved. Whoever reads the feed first gives numbers to the
// owners that are marked, so a commit that becomes visible late gets a later number.

var (
	// Feed names the sequence of the owners that have moved.
	Feed       = projection.Feed()
	feedNotice = notice(Feed)

	movedOwners  = table.NewQuery(schema.OwnerTable, "moved", "", table.Locked, table.SkipLocked)
	anyMoved     = table.NewQuery(schema.OwnerTable, "moved", "", table.Show("owner_key position"))
	listedOwners = table.NewQuery(schema.OwnerTable, "", "number", table.Confirmed)
	listOwner    = table.Setting(&schema.OwnerTable.Table, "moved number listed")
)

var errFeed = &countersign.MalformedError{Field: "sequence", Reason: "is the feed of all owners, which only the store writes"}

const (
	listedAtOnce = 500
	opListOwners = "list owners"
)

// NotifyFeed wakes the readers of the feed in other processes, when the transaction that has moved an owner commits.
func NotifyFeed(tx driver.Tx) { tx.Notify(feedNotice) }

// WakeFeed wakes the readers of the feed in this process, after an owner has moved. changed is that of the writer's
// [txn.Handle].
func WakeFeed(changed func(notice string)) { changed(feedNotice) }

// listInLargeBatches is the usual way of [Events.list].
func (e *Events) listInLargeBatches(ctx context.Context) error {
	for {
		moved := table.Find(anyMoved, schema.OwnerRow{Moved: 1})
		moved.Limit = listedAtOnce
		if err := e.db.Read(ctx, &moved.Read); err != nil || moved.Found.Len() == 0 {
			return err
		}
		batch := table.Find(movedOwners, schema.OwnerRow{Moved: 1})
		batch.Limit = listedAtOnce
		listed, err := listUnlocked(ctx, e, batch)
		if err != nil {
			return err
		}
		e.noteSkipped(moved.Rows(), listed)
		if len(listed) < listedAtOnce {
			return nil
		}
	}
}

// listUnlocked lists the owners that a locking read finds and that have moved, and returns them.
func listUnlocked(ctx context.Context, e *Events, batch *table.Read[schema.OwnerRow]) (listed []schema.OwnerRow, err error) {
	if e.settlement == nil { // else others of this process may wait for this transaction
		unlock, err := e.shared.Claims.Lock(ctx, feedNotice, time.Minute)
		switch {
		case err != nil && ctx.Err() != nil:
			return nil, store.CheckContext(ctx)
		case err != nil:
			return nil, &store.BusyError{Waited: time.Minute}
		}
		defer unlock()
	}
	err = e.change(ctx, opListOwners, Feed, func(ctx context.Context, tx driver.Tx) error {
		if err := tx.Read(ctx, &batch.Read); err != nil {
			return err
		}
		listed = slices.DeleteFunc(batch.Rows(), func(owner schema.OwnerRow) bool { return owner.Moved != 1 })
		return e.number(ctx, tx, listed)
	})
	if err != nil {
		return nil, err
	}
	e.keepListed(listed)
	return listed, nil
}

// noteSkipped begins to wait for the busy ones among the owners that had moved and were not listed.
func (e *Events) noteSkipped(moved, listed []schema.OwnerRow) {
	if !e.batcher.IsRemote() {
		return
	}
	isListed := make(map[int64]bool, len(listed))
	for _, owner := range listed {
		isListed[owner.Key] = true
		e.busy.Locked(owner.Key)
	}
	skipped := slices.DeleteFunc(moved, func(owner schema.OwnerRow) bool { return isListed[owner.Key] })
	e.busy.Skipped(skipped, e.listWhenLocked)
}

// listWhenLocked waits for a busy owner, and lists it. It outlives the read that has started it. After an error the owner is
// still marked as moved, so a later read begins again.
func (e *Events) listWhenLocked(key int64) (gotLock bool) {
	var listed []schema.OwnerRow
	err := txn.AwaitOwner(context.Background(), e.db, key, func(ctx context.Context, tx driver.Tx, owner schema.OwnerRow) error {
		gotLock = true
		listed = nil
		if owner.Moved == 1 { // else another process has listed it meanwhile
			listed = append(listed, owner)
			NotifyFeed(tx)
		}
		return e.number(ctx, tx, listed)
	}, func(err error) error {
		return &eventlog.UnknownOutcomeError{Op: opListOwners, Sequence: Feed, Err: err}
	})
	if err == nil {
		e.keepListed(listed)
		WakeFeed(e.appended)
	}
	return gotLock
}

// number gives the next numbers of the feed to owners that the transaction has locked. It changes their rows in the slice, too.
func (e *Events) number(ctx context.Context, tx driver.Tx, owners []schema.OwnerRow) error {
	if len(owners) == 0 {
		return nil
	}
	sequence := table.Find(schema.LockSequence, schema.SequenceRow{Sequence: Feed})
	if err := tx.Read(ctx, &sequence.Read); err != nil {
		return err
	}
	now, err := tx.Now(ctx)
	if err != nil {
		return err
	}
	row := schema.SequenceRow{Key: e.keyMaker.NewKey(now, Feed.Namespace.EventStore, Feed.Namespace.Name), Sequence: Feed}
	write := table.Insert[schema.SequenceRow]
	for known := range sequence.Each {
		row = known
		write = table.Put[schema.SequenceRow]
	}
	for i := range owners {
		owner := &owners[i]
		owner.Moved = 0
		owner.Number = int64(row.Next) + 1 //nolint:gosec // it is below 2^63
		owner.Listed = owner.Position
		row.Next++
	}
	return tx.Write(ctx, table.Update(schema.OwnerTable, listOwner, owners...).Write, write(schema.SequenceTable, row).Write)
}

// keepListed caches the rows of owners after their listing has committed. Otherwise the next commit of each would first try with
// the old row.
func (e *Events) keepListed(owners []schema.OwnerRow) {
	whole := table.Put(schema.OwnerTable, owners...)
	rows := make([]txn.CachedRow, len(owners))
	for i := range rows {
		rows[i] = txn.CachedRow{Query: &schema.LockOwner.Query, Row: whole.Rows.Row(i)}
	}
	e.rows.Keep(rows...)
}

// unlisted reports whether owners have moved that are not listed.
func (e *Events) unlisted(ctx context.Context) (bool, error) {
	moved := table.Find(anyMoved, schema.OwnerRow{Moved: 1})
	moved.Limit = 1
	err := e.db.Read(ctx, &moved.Read)
	return moved.Found.Len() > 0, err
}

// findMoves returns the owners whose numbers are from a number on, as events.
func findMoves(ctx context.Context, r driver.Reader, f eventlog.Filter, from uint64, limit int) ([]eventlog.Recorded, error) {
	source := f.Source
	f.Source = ""
	if !f.Empty() {
		return nil, &countersign.MalformedError{Field: "filter", Reason: "of the feed of all owners can only have a source"}
	}
	owners := table.Find(listedOwners, schema.OwnerRow{Number: cmp.Or(int64(from), -1)}) //nolint:gosec // they are stored plus one, since 0 is no number
	if source != "" {
		owners = table.Find(schema.OwnerByID, schema.OwnerRow{ID: source})
	}
	owners.Limit = limit
	if err := r.Read(ctx, &owners.Read); err != nil {
		return nil, err
	}
	var found []eventlog.Recorded
	for owner := range owners.Each {
		if number := uint64(owner.Number - 1); owner.Number > 0 && number >= from { //nolint:gosec // it is not negative
			found = append(found, eventlog.Recorded{Number: number, Event: eventlog.Event{
				Type: projection.Moved, Generation: 1, Source: owner.ID, Content: strconv.AppendUint(nil, owner.Listed, 10),
			}})
		}
	}
	return found, nil
}

// tailOfFeed returns the end of the feed.
func (e *Events) tailOfFeed(ctx context.Context, f eventlog.Filter) (tail eventlog.Tail, err error) {
	row, err := e.view(ctx, Feed, func(r driver.Reader, _ int64) error {
		if f.Empty() {
			return nil
		}
		found, err := findMoves(ctx, r, f, 0, 1)
		for _, one := range found {
			tail.Last = one.Number
			tail.Found = true
		}
		return err
	})
	if err != nil || row.Next == 0 {
		return eventlog.Tail{}, err
	}
	tail.Next = row.Next
	tail.Incarnation = row.Tail().Incarnation
	if f.Empty() {
		tail.Last = row.Next - 1
		tail.Found = true
	}
	return tail, nil
}
