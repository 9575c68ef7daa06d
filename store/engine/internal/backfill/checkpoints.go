package backfill

import (
	"context"

	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/projections"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// Release 1c69713 leaves some checkpoints behind when it closes or erases an owner, or drops a projection.

var (
	statesAfter = table.NewQuery(schema.CheckpointTable, "projection", "owner_id", table.Show("projection owner_id"))
	pagedAfter  = table.NewQuery(schema.PagedTable, "", "projection owner_id")
	lockPaged   = table.With(schema.PagedOf, table.Locked)
)

// deleteStates deletes the state checkpoints of closed owners.
func deleteStates(ctx context.Context, db driver.Driver, at *position) (isLast bool, err error) {
	page := table.Find(statesAfter, schema.StateKey(at.Name))
	page.Limit = pageRows
	if err := db.Read(ctx, &page.Read); err != nil || page.Found.Len() == 0 {
		return true, err
	}
	heads := table.Find(schema.OwnerByID)
	for row := range page.Each {
		heads.Add(schema.OwnerRow{ID: row.Owner})
		at.Name = row.Owner
	}
	if err := db.Read(ctx, &heads.Read); err != nil {
		return false, err
	}
	gone := table.Delete(schema.CheckpointTable)
	for owner := range heads.Each {
		if owner.Closed != 0 { // it stays closed
			gone.Add(schema.StateKey(owner.ID))
		}
	}
	if gone.Rows.Len() > 0 {
		err = change(ctx, db, func(ctx context.Context, tx driver.Tx) error { return tx.Write(ctx, gone.Write) })
	}
	return page.Found.Len() < pageRows, err
}

// deletePages deletes the pages of erased owners and dropped projections. A step ends with the first checkpoint that it deletes,
// because that can have thousands of pages.
func deletePages(ctx context.Context, db driver.Driver, at *position) (isLast bool, err error) {
	page := table.Find(pagedAfter, schema.PagedRow{Projection: at.Name, Owner: at.Second})
	page.Limit = pageRows
	if err := db.Read(ctx, &page.Read); err != nil || page.Found.Len() == 0 {
		return true, err
	}
	rows := page.Rows()
	orphan, err := findOrphan(ctx, db, rows)
	if err != nil {
		return false, err
	}
	if orphan == nil {
		at.Name = rows[len(rows)-1].Projection
		at.Second = rows[len(rows)-1].Owner
		return len(rows) < pageRows, nil
	}
	at.Name = orphan.Projection
	at.Second = orphan.Owner
	return false, change(ctx, db, func(ctx context.Context, tx driver.Tx) error {
		current := table.Find(lockPaged, *orphan)
		if err := tx.Read(ctx, &current.Read); err != nil {
			return err
		}
		still, err := findOrphan(ctx, tx, current.Rows())
		if still == nil || err != nil {
			return err
		}
		return projections.DeletePages(ctx, tx, still.Projection, still.Owner)
	})
}

// findOrphan returns the first of the checkpoints that is an orphan, or nil.
func findOrphan(ctx context.Context, db driver.Reader, rows []schema.PagedRow) (*schema.PagedRow, error) {
	ownerByID := map[string]schema.OwnerRow{}
	observerByKey := map[eventlog.ObserverKey]schema.ObserverRow{}
	heads := table.Find(schema.OwnerByID)
	observers := table.Find(schema.ObserverByName)
	for _, row := range rows {
		if _, isAsked := ownerByID[row.Owner]; !isAsked {
			ownerByID[row.Owner] = schema.OwnerRow{}
			heads.Add(schema.OwnerRow{ID: row.Owner})
		}
		key := projection.Key(row.Projection)
		if _, isAsked := observerByKey[key]; !isAsked {
			observerByKey[key] = schema.ObserverRow{}
			observers.Add(schema.ObserverRow{State: eventlog.ObserverState{Key: key}})
		}
	}
	if err := db.Read(ctx, &heads.Read, &observers.Read); err != nil {
		return nil, err
	}
	for owner := range heads.Each {
		ownerByID[owner.ID] = owner
	}
	for observer := range observers.Each {
		observerByKey[observer.State.Key] = observer
	}
	for _, row := range rows {
		if row.IsOrphan(ownerByID[row.Owner], observerByKey[projection.Key(row.Projection)]) {
			return &row, nil
		}
	}
	return nil, nil
}
