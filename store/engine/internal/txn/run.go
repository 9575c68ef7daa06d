package txn

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/internal/contended"
)

// Run runs body in a transaction. unknown makes the error if its outcome is unknown.
func Run(ctx context.Context, db driver.Driver, body func(ctx context.Context, tx driver.Tx) error, unknown func(err error) error) error {
	if err := db.Writable(ctx); err != nil {
		return err
	}
	err := db.Transact(ctx, body)
	if u, ok := errors.AsType[*driver.UnknownOutcomeError](err); ok {
		return unknown(u.Err)
	}
	return err
}

// RunContended is [Run] for a body that locks what other processes need, such as a job kind. A server that can do so ends the transaction
// if this process is silent for a second. Each repetition gets twice the time, in case the process is only slow.
func RunContended(ctx context.Context, db driver.Driver, body func(ctx context.Context, tx driver.Tx) error, unknown func(err error) error) error {
	idleLimit := time.Second
	return Run(ctx, db, func(ctx context.Context, tx driver.Tx) error {
		if server, ok := tx.(contended.Tx); ok {
			server.LimitIdleTime(idleLimit)
			idleLimit = min(2*idleLimit, time.Minute)
		}
		return body(ctx, tx)
	}, unknown)
}

// CheckCall checks what every method needs. err is the result of the request's own check.
func CheckCall(ctx context.Context, closed bool, err error) error {
	switch {
	case err != nil:
		return err
	case closed:
		return store.ErrClosed
	case ctx == nil:
		return store.CheckContext(ctx)
	}
	return nil
}

// CheckIDs refuses the first id that is malformed.
func CheckIDs(ids []string) error {
	for _, id := range ids {
		if err := countersign.CheckIdentity("id", id); err != nil {
			return err
		}
	}
	return nil
}

// DefinitionAttempts is how often a request is prepared while its event types or triggers keep changing.
const DefinitionAttempts = 10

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

// UnaskedRow returns the error for a row that a read has found although no look-up had its name. A database does that if it compares
// texts with a collation.
func UnaskedRow(read *driver.Read, name string) error {
	return &store.UnusableError{Reason: fmt.Sprintf(
		"the driver has found %.80q in table %s when it was asked for another name: names must be compared byte by byte, without a collation",
		name, read.Table.Name,
	)}
}

// Put sets a value in a map, which it makes if it is nil.
func Put[K comparable, V any](m *map[K]V, id K, v V) {
	if *m == nil {
		*m = map[K]V{}
	}
	(*m)[id] = v
}
