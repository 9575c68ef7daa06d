package projections

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign/durable/proof"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/checkpoints"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

const (
	maxUnpagedBytes = checkpoints.MaxUnpagedBytes // a larger checkpoint gets pages
	pageBytes       = 2 << 10                     // the average size of new pages
	maxPageGrowth   = 4                           // when a checkpoint has grown by this factor, it is spread over new pages
)

var (
	checkpointOf       = table.NewQuery(schema.CheckpointTable, "projection owner_id", "")
	lockCheckpoint     = table.With(checkpointOf, table.Locked)
	lockCheckpointHead = table.With(lockCheckpoint, table.Show("projection owner_id through"))
	lockPaged          = table.With(schema.PagedOf, table.Locked)
	pageByNumber       = table.NewQuery(schema.PageTable, "projection owner_id page", "")
)

// checkpointQueries say which rows of a checkpoint are read, and which are locked. A nil query reads nothing.
type checkpointQueries struct {
	observer *table.Query[schema.ObserverRow]
	paged    *table.Query[schema.PagedRow]
	whole    *table.Query[schema.CheckpointRow]
	pages    *table.Query[schema.PageRow]
	owner    *table.Query[schema.OwnerRow]
}

// A storedCheckpoint has the rows that a projection has about one owner. A row that does not exist, or was not read, is zero.
type storedCheckpoint struct {
	projection string
	ownerID    string

	observer schema.ObserverRow
	paged    schema.PagedRow
	whole    schema.CheckpointRow
	pages    []schema.PageRow
	owner    schema.OwnerRow
}

// read reads the rows in one call. All transactions lock them in this order.
func (q checkpointQueries) read(ctx context.Context, r driver.Reader, name, owner string) (*storedCheckpoint, error) {
	var reads []*driver.Read
	observer := findIf(&reads, q.observer, observerOf(name))
	paged := findIf(&reads, q.paged, schema.PagedRow{Projection: name, Owner: owner})
	whole := findIf(&reads, q.whole, schema.CheckpointRow{Projection: name, Owner: owner})
	pages := findIf(&reads, q.pages, schema.PageRow{Projection: name, Owner: owner})
	head := findIf(&reads, q.owner, schema.OwnerRow{ID: owner})
	if err := r.Read(ctx, reads...); err != nil {
		return nil, err
	}
	c := &storedCheckpoint{projection: name, ownerID: owner, observer: firstRow(observer), paged: firstRow(paged), whole: firstRow(whole), owner: firstRow(head)}
	c.pages = allRows(pages)
	return c, nil
}

// observerOf returns the look-up of a projection's observer.
func observerOf(name string) schema.ObserverRow {
	return schema.ObserverRow{State: eventlog.ObserverState{Key: projection.Key(name)}}
}

// findIf adds a read to the list and returns it, unless the query is nil.
func findIf[R any](reads *[]*driver.Read, q *table.Query[R], lookUp R) *table.Read[R] {
	if q == nil {
		return nil
	}
	read := table.Find(q, lookUp)
	*reads = append(*reads, &read.Read)
	return read
}

func firstRow[R any](read *table.Read[R]) (row R) {
	if read == nil || read.Found.Len() == 0 {
		return row
	}
	return read.Row(0)
}

// hasPages reports whether there are pages, and they count.
func (c *storedCheckpoint) hasPages() bool {
	return c.paged.Pages > 0 && !c.paged.IsOrphan(c.owner, c.observer)
}

// arePagesAhead reports whether the pages are newer than the whole checkpoint.
func (c *storedCheckpoint) arePagesAhead() bool {
	return c.hasPages() && c.paged.Through > c.whole.Through
}

// through returns the position of [storedCheckpoint.newest].
func (c *storedCheckpoint) through() uint64 {
	if c.arePagesAhead() {
		return c.paged.Through
	}
	return c.whole.Through
}

// newest returns the checkpoint that counts. All rows must have been read.
func (c *storedCheckpoint) newest() proof.Checkpoint {
	switch {
	case c.arePagesAhead():
		return c.joinPages(c.pages)
	case c.whole.Projection == "":
		return proof.Checkpoint{}
	}
	return checkpointIn(c.whole)
}

func checkpointIn(row schema.CheckpointRow) proof.Checkpoint {
	return proof.Checkpoint{Through: row.Through, ProjectionVersion: row.Version, Entries: schema.DecodeEntries(row.Entries)}
}

// joinPages returns the paged checkpoint with the entries of these pages.
func (c *storedCheckpoint) joinPages(pages []schema.PageRow) proof.Checkpoint {
	entries := []proof.Entry{}
	for _, page := range pages {
		entries = append(entries, schema.DecodeEntries(page.Entries)...)
	}
	slices.SortFunc(entries, func(a, b proof.Entry) int { return strings.Compare(a.EntityID, b.EntityID) })
	return proof.Checkpoint{Through: c.paged.Through, ProjectionVersion: c.paged.Version, Entries: entries}
}

// checkFence refuses a runner whose claim is no longer the current one.
func (c *storedCheckpoint) checkFence(fence uint64) error {
	switch current := c.observer.State.Fence; {
	case fence == 0 || fence == current:
		return nil
	case current == 0:
		return &eventlog.UnknownObserverError{Observer: projection.Key(c.projection)}
	default:
		return &eventlog.StaleObserverError{Observer: projection.Key(c.projection), Fence: fence, Current: current}
	}
}

func (c *storedCheckpoint) conflict(from uint64) error {
	return &projection.CheckpointConflictError{Projection: c.projection, Owner: c.ownerID, From: from, Current: c.through()}
}

// mayPage reports whether the runner with this fence may write pages.
func (c *storedCheckpoint) mayPage(fence uint64) bool {
	return fence != 0 && c.owner.Closed != schema.OwnerErased
}

// replace writes the whole checkpoint, and new pages if it is large. Then the observer must be locked, too.
func (c *storedCheckpoint) replace(ctx context.Context, tx driver.Tx, next proof.Checkpoint, fence uint64, now time.Time) error {
	if c.paged.Projection != "" {
		if err := DeletePages(ctx, tx, c.projection, c.ownerID); err != nil {
			return err
		}
	}
	write := table.Put[schema.CheckpointRow]
	if c.whole.Projection == "" {
		write = table.Insert[schema.CheckpointRow]
	}
	whole := write(schema.CheckpointTable, c.newRow(next, now))
	size := schema.SizeOfEntries(next.Entries)
	if size <= maxUnpagedBytes || !c.mayPage(fence) {
		return tx.Write(ctx, whole.Write)
	}
	paged := schema.PagedRow{
		Projection: c.projection, Owner: c.ownerID, Observer: c.observer.Key,
		Through: next.Through, Version: next.ProjectionVersion, Pages: size / pageBytes, Size: size, SavedAt: now,
	}
	observer := table.Put(schema.ObserverTable)
	if c.observer.PagedNext == 0 {
		observer.Add(c.observer.WithPagedCursor())
	}
	pages := table.Put(schema.PageTable, splitIntoPages(paged, next.Entries)...)
	return tx.Write(ctx, whole.Write, table.Put(schema.PagedTable, paged).Write, pages.Write, observer.Write)
}

// newRow returns the row of a whole checkpoint.
func (c *storedCheckpoint) newRow(next proof.Checkpoint, now time.Time) schema.CheckpointRow {
	return schema.CheckpointRow{
		Projection: c.projection, Owner: c.ownerID, Through: next.Through, Version: next.ProjectionVersion,
		Entries: schema.EncodeEntries(next.Entries), SavedAt: now,
	}
}

// splitIntoPages returns the pages that have any of the sorted entries.
func splitIntoPages(paged schema.PagedRow, entries []proof.Entry) []schema.PageRow {
	byPage := map[int][]proof.Entry{}
	for _, e := range entries {
		number := paged.PageOf(e.EntityID)
		byPage[number] = append(byPage[number], e)
	}
	pages := make([]schema.PageRow, 0, len(byPage))
	for number, entries := range byPage {
		pages = append(pages, schema.PageRow{Projection: paged.Projection, Owner: paged.Owner, Page: number, Entries: schema.EncodeEntries(entries)})
	}
	slices.SortFunc(pages, func(a, b schema.PageRow) int { return a.Page - b.Page })
	return pages
}

// DeletePages deletes paged checkpoints with their pages. The key is a projection, or a projection and an owner.
func DeletePages(ctx context.Context, tx driver.Tx, key ...any) error {
	// This one comes first: it waits for a runner that is adding a page.
	if _, err := tx.DeleteAll(ctx, &schema.PagedTable.Table, key...); err != nil {
		return err
	}
	_, err := tx.DeleteAll(ctx, &schema.PageTable.Table, key...)
	return err
}

// The first two leave the whole checkpoint alone: SQLite and MongoDB load all of a row to find or lock it.
var (
	readPagedHead = checkpointQueries{observer: schema.ObserverByName, paged: schema.PagedOf, owner: schema.OwnerByID}
	lockPagedHead = checkpointQueries{observer: schema.ObserverByName, paged: lockPaged, owner: schema.OwnerByID}
	lockAllRows   = checkpointQueries{observer: schema.LockObserver, paged: lockPaged, whole: lockCheckpoint, pages: schema.PagesOf, owner: schema.OwnerByID}
)

// saveIncrementally is [Projections.SaveCheckpoint] for a request that has only what changed: a [proof.Step] for each event.
func saveIncrementally(ctx context.Context, tx driver.Tx, req projection.SaveCheckpoint) error {
	stored, err := lockPagedHead.read(ctx, tx, req.Projection, req.Owner)
	if err != nil {
		return err
	}
	if err := stored.checkFence(req.Fence); err != nil {
		return err
	}
	now, err := tx.Now(ctx)
	if err != nil {
		return err
	}
	if stored.hasPages() && stored.paged.Through == req.From && stored.mayPage(req.Fence) {
		saved, err := stored.changePages(ctx, tx, req.Steps, now)
		if saved || err != nil {
			return err
		}
	}
	return rewriteWhole(ctx, tx, req, now)
}

// changePages applies steps to the pages of their entities. It writes nothing and returns false if the checkpoint outgrows its pages.
func (c *storedCheckpoint) changePages(ctx context.Context, tx driver.Tx, steps []proof.Step, now time.Time) (saved bool, err error) {
	read := table.Find(pageByNumber)
	isTouched := map[int]bool{}
	for _, step := range steps {
		if step.Fact == nil {
			continue
		}
		number := c.paged.PageOf(step.Fact.EntityID)
		if !isTouched[number] {
			isTouched[number] = true
			read.Add(schema.PageRow{Projection: c.projection, Owner: c.ownerID, Page: number})
		}
	}
	if err := tx.Read(ctx, &read.Read); err != nil {
		return false, err
	}
	oldPages := read.Rows()
	before := c.joinPages(oldPages)
	after, err := proof.Project(before, steps)
	if err != nil {
		return false, err
	}
	paged := c.paged
	paged.Through = after.Through
	paged.Version = after.ProjectionVersion
	paged.Size += schema.SizeOfEntries(after.Entries) - schema.SizeOfEntries(before.Entries)
	paged.SavedAt = now
	if paged.Size > min(maxPageGrowth*paged.Pages*pageBytes, projection.MaxCheckpointBytes) {
		return false, nil
	}
	newPages := splitIntoPages(paged, after.Entries)
	isFilled := map[int]bool{}
	for _, page := range newPages {
		isFilled[page.Page] = true
	}
	emptied := table.Delete(schema.PageTable)
	for _, page := range oldPages {
		if !isFilled[page.Page] {
			emptied.Add(page)
		}
	}
	return true, tx.Write(ctx, table.Put(schema.PagedTable, paged).Write, table.Put(schema.PageTable, newPages...).Write, emptied.Write)
}

// rewriteWhole applies steps to all entries, and replaces the checkpoint.
func rewriteWhole(ctx context.Context, tx driver.Tx, req projection.SaveCheckpoint, now time.Time) error {
	stored, err := lockAllRows.read(ctx, tx, req.Projection, req.Owner)
	if err != nil {
		return err
	}
	from := req.From
	continuesPages := stored.hasPages() && stored.paged.Through == from
	if from != stored.through() && !continuesPages {
		return stored.conflict(from)
	}
	// In an old store, a release without pages may have taken the whole checkpoint past them.
	done := min(stored.through()-from, uint64(len(req.Steps)))
	next, err := proof.Project(stored.newest(), req.Steps[done:])
	if err != nil {
		return err
	}
	if err := (projection.SaveCheckpoint{Projection: req.Projection, Owner: req.Owner, Checkpoint: next}).Check(); err != nil {
		return err
	}
	return stored.replace(ctx, tx, next, req.Fence, now)
}

var (
	checkpointsAfter = table.NewQuery(schema.CheckpointTable, "", "projection", table.Show("projection"))
	pagedAfter       = table.NewQuery(schema.PagedTable, "", "projection", table.Show("projection"))
)

// EraseOwner deletes the checkpoints and pages of a locked owner.
func EraseOwner(ctx context.Context, tx driver.Tx, owner schema.OwnerRow) error {
	if err := erasePages(ctx, tx, owner); err != nil {
		return err
	}
	return eraseCheckpoints(ctx, tx, owner)
}

// eraseCheckpoints deletes the owner's part of all projections.
func eraseCheckpoints(ctx context.Context, tx driver.Tx, owner schema.OwnerRow) error {
	for after := ""; ; {
		next := table.Find(checkpointsAfter, schema.CheckpointRow{Projection: after})
		next.Limit = 1
		if err := tx.Read(ctx, &next.Read); err != nil || next.Found.Len() == 0 {
			return err
		}
		after = next.Row(0).Projection
		if err := tx.Write(ctx, table.Delete(schema.CheckpointTable, schema.CheckpointRow{Projection: after, Owner: owner.ID}).Write); err != nil {
			return err
		}
	}
}

// erasePages deletes the owner's pages in all projections.
func erasePages(ctx context.Context, tx driver.Tx, owner schema.OwnerRow) error {
	for after := ""; ; {
		next := table.Find(pagedAfter, schema.PagedRow{Projection: after})
		next.Limit = 1
		if err := tx.Read(ctx, &next.Read); err != nil || next.Found.Len() == 0 {
			return err
		}
		after = next.Row(0).Projection
		if err := DeletePages(ctx, tx, after, owner.ID); err != nil {
			return err
		}
	}
}
