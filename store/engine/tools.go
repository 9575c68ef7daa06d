package engine

import (
	"context"
	"iter"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/owners"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// Waiting returns how many requests wait for the next transaction. It is for tests of
// backends.
func Waiting(s Store) int {
	return s.base.handle.Waiting()
}

// Tables returns the tables that a database must have. Whoever writes a driver for a database
// with a schema makes it of them. [driver.Table] says what later releases can change.
func Tables() []*driver.Table { return schema.Tables() }

// DriverOf returns the driver of a store, for tests of backends.
func DriverOf(s Store) driver.Driver {
	if s.base == nil {
		return nil
	}
	return s.base.target.DB
}

// Plant puts an image in place of an owner, without the checks of the rules. It is for
// tests of what reads damaged records. Of two records with the same id the last one
// stays. An image that no store can hold is an [errors.ErrUnsupported]. It is the only function that
// can give a driver a value that is too long for its column.
func Plant(ctx context.Context, s Store, img durable.Image) error {
	return owners.Plant(ctx, s.Owners, img)
}

// Rows returns all rows of a table, in the order of the primary key. It is for tools that copy or inspect a store.
func Rows(ctx context.Context, s Store, t *driver.Table) iter.Seq2[[]any, error] {
	return table.Rows(ctx, DriverOf(s), t)
}
