package incident

import (
	"context"
	"time"

	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/memory"
)

// WithOldSnapshot returns a store on the same rows that reports a connection with pid 4711, whose snapshot is an hour old. It tells no sizes.
func WithOldSnapshot(db *memory.Store) engine.Store {
	return engine.New(heldDriver{engine.DriverOf(db.Store)}, engine.Options{})
}

type heldDriver struct{ driver.Driver }

func (d heldDriver) FindOldSnapshot(ctx context.Context) (*inspect.OldSnapshot, error) {
	now, err := d.Now(ctx)
	return &inspect.OldSnapshot{
		Holder: inspect.ConnectionHolder, PID: 4711, Role: "analyst", Application: "<psql>\x1b", Client: "10.0.0.7", State: "idle in transaction",
		Since: now.Add(-time.Hour), Transactions: 52_000,
	}, err
}

// WithLockedTable is [WithOldSnapshot] whose sizes can't be read.
func WithLockedTable(db *memory.Store) engine.Store {
	return engine.New(lockedDriver{heldDriver{engine.DriverOf(db.Store)}}, engine.Options{})
}

type lockedDriver struct{ heldDriver }

func (lockedDriver) Sizes(context.Context, []*driver.Table) ([]driver.Size, error) {
	return nil, &store.BusyError{}
}
