package txn

import (
	"context"
	"errors"
	"time"

	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
)

// A watchedDriver tells callers if a later release has changed the tables while this process runs, and this one can't use them any
// more. Such a release renames the tables, so every statement on them fails, and nothing is written.
type watchedDriver struct {
	driver.Driver
	newer func(context.Context) error
}

// WatchSchema returns a driver that asks newer for the cause when the tables are unusable. If newer is nil, it returns db.
func WatchSchema(db driver.Driver, newer func(context.Context) error) driver.Driver {
	if newer == nil {
		return db
	}
	return watchedDriver{db, newer}
}

func (d watchedDriver) explain(ctx context.Context, err error) error {
	if _, unusable := errors.AsType[*store.UnusableError](err); !unusable {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, time.Second) // all connections can be in use
	defer cancel()
	if newer := d.newer(ctx); newer != nil {
		return newer
	}
	return err
}

// Read implements [driver.Reader].
func (d watchedDriver) Read(ctx context.Context, reads ...*driver.Read) error {
	return d.explain(ctx, d.Driver.Read(ctx, reads...))
}

// Transact implements [driver.Driver].
func (d watchedDriver) Transact(ctx context.Context, body func(context.Context, driver.Tx) error) error {
	return d.explain(ctx, d.Driver.Transact(ctx, body))
}
