package owners

import (
	"context"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/durable/proof"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/events"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

var (
	checkpointOf   = schema.CheckpointTable.Query("projection owner_id", "")
	lockCheckpoint = checkpointOf.Locked().Show("projection owner_id through")
	latestOf       = schema.LatestTable.Query("owner_key", "").Confirmed()
)

// Projections implements [projection.Store]. A nil *Projections behaves like a closed store.
type Projections struct {
	db     driver.Driver
	owners *Owners
}

// NewProjections returns the projections of a handle.
func NewProjections(h *txn.Handle, owners *Owners) *Projections {
	return &Projections{db: h.DB, owners: owners}
}

func (p *Projections) check(ctx context.Context, err error) error {
	return txn.CheckCall(ctx, p == nil, err)
}

// ReadProgress implements [projection.Store].
func (p *Projections) ReadProgress(ctx context.Context, req projection.ReadProgress) (projection.Progress, error) {
	if err := p.check(ctx, req.Check()); err != nil {
		return projection.Progress{}, err
	}
	owner := schema.OwnerByID.Find(schema.OwnerRow{ID: req.Owner})
	saved := checkpointOf.Find(schema.CheckpointRow{Projection: req.Projection, Owner: req.Owner})
	if err := p.db.Read(ctx, &owner.Read, &saved.Read); err != nil {
		return projection.Progress{}, err
	}
	if owner.Found.Len() == 0 {
		return projection.Progress{}, &durable.UnknownOwnerError{Owner: req.Owner}
	}
	head, err := owner.Row(0).Head()
	progress := projection.Progress{Head: head}
	for row := range saved.Each {
		progress.Checkpoint = proof.Checkpoint{Through: row.Through, ProjectionVersion: row.Version, Entries: schema.DecodeEntries(row.Entries)}
	}
	return progress, err
}

// SaveCheckpoint implements [projection.Store].
func (p *Projections) SaveCheckpoint(ctx context.Context, req projection.SaveCheckpoint) error {
	if err := p.check(ctx, req.Check()); err != nil {
		return err
	}
	return p.change(ctx, req.Projection, func(ctx context.Context, tx driver.Tx) error {
		row := schema.CheckpointRow{Projection: req.Projection, Owner: req.Owner, Through: req.Checkpoint.Through, Version: req.Checkpoint.ProjectionVersion, Entries: schema.EncodeEntries(req.Checkpoint.Entries)}
		saved := lockCheckpoint.Find(row)
		// The observer is not locked, or the checkpoints of all owners would wait for each other.
		observer := schema.ObserverByName.Find(schema.ObserverRow{State: eventlog.ObserverState{Key: projection.Key(req.Projection)}})
		if err := tx.Read(ctx, &saved.Read, &observer.Read); err != nil {
			return err
		}
		if err := checkProjectionFence(req, observer); err != nil {
			return err
		}
		current := uint64(0)
		write := schema.CheckpointTable.Insert
		for known := range saved.Each {
			current = known.Through
			write = schema.CheckpointTable.Put
		}
		if current != req.From {
			return &projection.CheckpointConflictError{Projection: req.Projection, Owner: req.Owner, From: req.From, Current: current}
		}
		now, err := tx.Now(ctx)
		if err != nil {
			return err
		}
		row.SavedAt = now
		return tx.Write(ctx, write(row).Write)
	})
}

// checkProjectionFence refuses the checkpoint of a runner whose claim is no longer the current one.
func checkProjectionFence(req projection.SaveCheckpoint, observer *table.Read[schema.ObserverRow]) error {
	if req.Fence == 0 {
		return nil
	}
	if observer.Found.Len() == 0 {
		return &eventlog.UnknownObserverError{Observer: projection.Key(req.Projection)}
	}
	if state := observer.Row(0).State; state.Fence != req.Fence {
		return &eventlog.StaleObserverError{Observer: state.Key, Fence: req.Fence, Current: state.Fence}
	}
	return nil
}

// DropProjection implements [projection.Store].
func (p *Projections) DropProjection(ctx context.Context, name string) error {
	if err := p.check(ctx, countersign.CheckIdentity("projection", name)); err != nil {
		return err
	}
	return p.change(ctx, name, func(ctx context.Context, tx driver.Tx) error {
		return events.DropProjection(ctx, tx, name, func() error {
			_, err := tx.DeleteAll(ctx, &schema.CheckpointTable.Table, name)
			return err
		})
	})
}

// ReadLatest implements [projection.Store].
func (p *Projections) ReadLatest(ctx context.Context, req projection.ReadLatest) ([]durable.LatestValue, error) {
	if err := p.check(ctx, req.Check()); err != nil {
		return nil, err
	}
	var latest *table.Read[schema.LatestRow]
	if _, err := p.owners.view(ctx, req.Owner, func(key int64) []*driver.Read {
		latest = latestOf.Find(schema.LatestRow{Owner: key})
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
