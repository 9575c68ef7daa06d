package projections

import (
	"context"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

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
