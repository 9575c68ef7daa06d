package projections

import (
	"context"
	"time"

	"github.com/countersign/countersign/durable/proof"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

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
