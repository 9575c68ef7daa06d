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
