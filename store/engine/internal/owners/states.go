package owners

import (
	"context"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

var stateOf = table.NewQuery(schema.CheckpointTable, "projection owner_id", "")

// ReadStateCheckpoint implements [durable.StateStore].
func (o *Owners) ReadStateCheckpoint(ctx context.Context, owner string) (durable.StateCheckpoint, error) {
	if err := o.check(ctx, durable.CheckOwner(owner)); err != nil {
		return durable.StateCheckpoint{}, err
	}
	head := table.Find(schema.OwnerByID, schema.OwnerRow{ID: owner})
	saved := table.Find(stateOf, schema.StateKey(owner))
	if err := o.db.Read(ctx, &head.Read, &saved.Read); err != nil {
		return durable.StateCheckpoint{}, err
	}
	if head.Found.Len() == 0 {
		return durable.StateCheckpoint{}, &durable.UnknownOwnerError{Owner: owner}
	}
	if saved.Found.Len() == 0 {
		return durable.StateCheckpoint{Owner: owner}, nil
	}
	row := saved.Row(0)
	if current := head.Row(0); row.Through == 0 || row.Through > current.Position || current.Closed != 0 {
		return durable.StateCheckpoint{Owner: owner}, nil
	}
	return row.State(), nil
}

// SaveStateCheckpoint implements [durable.StateStore].
func (o *Owners) SaveStateCheckpoint(ctx context.Context, c durable.StateCheckpoint) error {
	if err := o.check(ctx, c.Check()); err != nil {
		return err
	}
	return txn.Run(ctx, o.db, func(ctx context.Context, tx driver.Tx) error {
		head := table.Find(schema.LockOwner, schema.OwnerRow{ID: c.Owner}) // so that no checkpoint comes after an erasure
		if err := tx.Read(ctx, &head.Read); err != nil {
			return err
		}
		if head.Found.Len() == 0 {
			return &durable.UnknownOwnerError{Owner: c.Owner}
		}
		switch owner := head.Row(0); {
		case c.Position > owner.Position:
			return &durable.PositionConflictError{Owner: c.Owner, Expected: c.Position, Actual: owner.Position}
		case c.Position == 0 || owner.Closed != 0:
			return tx.Write(ctx, deleteState(c.Owner))
		}
		now, err := tx.Now(ctx)
		if err != nil {
			return err
		}
		return tx.Write(ctx, table.Put(schema.CheckpointTable, schema.NewStateRow(c, now)).Write)
	}, func(err error) error {
		return &durable.UnknownOutcomeError{Op: durable.OpSaveStateCheckpoint, Owner: c.Owner, Err: err}
	})
}

func deleteState(owner string) driver.Write {
	return table.Delete(schema.CheckpointTable, schema.StateKey(owner)).Write
}
