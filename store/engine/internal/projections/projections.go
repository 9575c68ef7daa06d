package projections

import (
	"context"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/durable/proof"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/events"
	"github.com/countersign/countersign/store/engine/internal/ownerrows"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

var (
	latestOf = table.NewQuery(schema.LatestTable, "owner_key", "", table.Confirmed)

	readUnpaged = checkpointQueries{paged: schema.PagedOf, whole: checkpointOf, owner: schema.OwnerByID}
	readAllRows = checkpointQueries{observer: schema.ObserverByName, paged: schema.PagedOf, whole: checkpointOf, pages: schema.PagesOf, owner: schema.OwnerByID}
)

// Projections stores the checkpoints of projections (read models). A checkpoint holds how far a projection has read one
// object's events, and the data that it has derived from them. Projections implements [projection.Store]. A nil
// *Projections behaves like a closed store.
type Projections struct {
	db   driver.Driver
	rows *txn.RowCache
}

// New returns the storage of projection checkpoints for the store or transaction that h stands for.
func New(h *txn.Handle) *Projections {
	return &Projections{db: h.DB, rows: h.Rows}
}

func (p *Projections) check(ctx context.Context, err error) error {
	return txn.CheckCall(ctx, p == nil, err)
}

// ReadProgress implements [projection.Store]. It returns a projection's checkpoint for one source object (the owner),
// together with that object's current position.
func (p *Projections) ReadProgress(ctx context.Context, req projection.ReadProgress) (projection.Progress, error) {
	if err := p.check(ctx, req.Check()); err != nil {
		return projection.Progress{}, err
	}
	stored, isPaged, err := p.readCheckpoint(ctx, req)
	if err != nil {
		return projection.Progress{}, err
	}
	if stored.owner.ID == "" {
		return projection.Progress{}, &durable.UnknownOwnerError{Owner: req.Owner}
	}
	head, err := stored.owner.Head()
	if isPaged {
		return projection.Progress{Head: head, Checkpoint: proof.Checkpoint{Through: stored.paged.Through}, Paged: true}, err
	}
	return projection.Progress{Head: head, Checkpoint: stored.newest()}, err
}

// readCheckpoint reads a projection's checkpoint. A large checkpoint stores its data in extra rows, called pages. If
// there are pages and req.SkipPages is set, it leaves out the data and returns isPaged as true. All returned rows come
// from one database read, so they are consistent.
func (p *Projections) readCheckpoint(ctx context.Context, req projection.ReadProgress) (stored *storedCheckpoint, isPaged bool, err error) {
	if req.SkipPages {
		stored, err = readPagedHead.read(ctx, p.db, req.Projection, req.Owner)
		if err != nil {
			return nil, false, err
		}
		if stored.hasPages() {
			return stored, true, nil
		}
	}
	stored, err = readUnpaged.read(ctx, p.db, req.Projection, req.Owner)
	if err == nil && stored.paged.Through > stored.whole.Through {
		stored, err = readAllRows.read(ctx, p.db, req.Projection, req.Owner)
	}
	return stored, false, err
}

// SaveCheckpoint implements [projection.Store]. It stores a projection's new checkpoint for one source object, if the
// stored checkpoint is still at the position req.From.
func (p *Projections) SaveCheckpoint(ctx context.Context, req projection.SaveCheckpoint) error {
	if err := p.check(ctx, req.Check()); err != nil {
		return err
	}
	if len(req.Steps) > 0 {
		return p.change(ctx, req.Projection, func(ctx context.Context, tx driver.Tx) error { return saveIncrementally(ctx, tx, req) })
	}
	// Read the projection's own row without a lock, so that its checkpoints for different objects can be saved
	// concurrently. Lock that row only if the checkpoint is so large that it must be split over several rows.
	queries := checkpointQueries{observer: schema.ObserverByName, paged: lockPaged, whole: lockCheckpointHead}
	if req.Fence != 0 && schema.SizeOfEntries(req.Checkpoint.Entries) > maxUnpagedBytes {
		queries.observer = schema.LockObserver
		queries.owner = schema.OwnerByID
	}
	return p.change(ctx, req.Projection, func(ctx context.Context, tx driver.Tx) error {
		stored, err := queries.read(ctx, tx, req.Projection, req.Owner)
		if err == nil && queries.owner == nil && stored.arePagesAhead() {
			// The newest checkpoint is a large one that is split over several rows. Such a checkpoint is invalid if its
			// source object has been erased, which only that object's row can show. So repeat the read, and include
			// that row.
			withOwner := queries
			withOwner.owner = schema.OwnerByID
			stored, err = withOwner.read(ctx, tx, req.Projection, req.Owner)
		}
		if err != nil {
			return err
		}
		if err := stored.checkFence(req.Fence); err != nil {
			return err
		}
		if stored.through() != req.From {
			return stored.conflict(req.From)
		}
		now, err := tx.Now(ctx)
		if err != nil {
			return err
		}
		return stored.replace(ctx, tx, req.Checkpoint, req.Fence, now)
	})
}

// DropProjection implements [projection.Store]. It deletes a projection with all its checkpoints.
func (p *Projections) DropProjection(ctx context.Context, name string) error {
	if err := p.check(ctx, countersign.CheckIdentity("projection", name)); err != nil {
		return err
	}
	return p.change(ctx, name, func(ctx context.Context, tx driver.Tx) error {
		return events.DropProjection(ctx, tx, name, func() error {
			if err := DeletePages(ctx, tx, name); err != nil {
				return err
			}
			_, err := tx.DeleteAll(ctx, &schema.CheckpointTable.Table, name)
			return err
		})
	})
}

// ReadLatest returns the current version of each named value that a stateful object (the owner) stores. It leaves out
// the values that have not been written since the commit at position req.After. It implements [projection.Store].
func (p *Projections) ReadLatest(ctx context.Context, req projection.ReadLatest) ([]durable.LatestValue, error) {
	if err := p.check(ctx, req.Check()); err != nil {
		return nil, err
	}
	var latest *table.Read[schema.LatestRow]
	if _, err := ownerrows.View(ctx, p.db, p.rows, req.Owner, func(key int64, _ durable.Mode) []*driver.Read {
		latest = table.Find(latestOf, schema.LatestRow{Owner: key})
		return []*driver.Read{&latest.Read}
	}); err != nil {
		return nil, err
	}
	var all []durable.LatestValue
	for row := range latest.Each {
		row.LatestValue.Owner = req.Owner
		if row.Position > req.After {
			all = append(all, row.LatestValue)
		}
	}
	return all, nil
}

func (p *Projections) change(ctx context.Context, name string, body func(ctx context.Context, tx driver.Tx) error) error {
	return txn.Run(ctx, p.db, body, func(err error) error { return &projection.UnknownOutcomeError{Projection: name, Err: err} })
}
