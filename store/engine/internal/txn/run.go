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

// Run runs body in a transaction that no other request shares. If it is not known whether the commit has succeeded, Run
// passes the cause to the function unknown, and returns that function's error.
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

// RunContended is [Run] for a body that locks rows which other processes need, such as a job kind's. If the database
// server supports it, the server aborts the transaction when this process sends nothing for a second. Each retry gets
// twice the time, up to a minute, in case the process is only slow.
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

// CheckCall returns the error with which a store's method must fail before it does any work: err, which comes from
// validating the request, or else the error for a closed store or a nil context.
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

// CheckIDs returns an error for the first malformed id, or nil.
func CheckIDs(ids []string) error {
	for _, id := range ids {
		if err := countersign.CheckIdentity("id", id); err != nil {
			return err
		}
	}
	return nil
}

// DefinitionAttempts is how many times a request is validated and sent before it fails because the schemas of its event
// types or job kinds keep changing.
const DefinitionAttempts = 10

// A watchedDriver wraps a driver to explain one failure: a later release has migrated the tables while this process
// runs, and this release can't use them any more. Such a migration renames the tables, so every statement fails, and
// nothing is written.
type watchedDriver struct {
	driver.Driver
	newer func(context.Context) error
}

// WatchSchema wraps db so that an error about unusable tables says if a later release has migrated them. newer checks
// the database for such a migration, and returns the error to report instead. If newer is nil, WatchSchema returns db.
func WatchSchema(db driver.Driver, newer func(context.Context) error) driver.Driver {
	if newer == nil {
		return db
	}
	return watchedDriver{db, newer}
}

// explain replaces a [*store.UnusableError] with the error about a newer schema, if the database has one. It returns
// other errors unchanged.
func (d watchedDriver) explain(ctx context.Context, err error) error {
	if _, unusable := errors.AsType[*store.UnusableError](err); !unusable {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, time.Second) // limit the schema check: all connections can be in use
	defer cancel()
	if newer := d.newer(ctx); newer != nil {
		return newer
	}
	return err
}

// Read implements [driver.Reader]. If it fails because a later release has migrated the tables, its error says so.
func (d watchedDriver) Read(ctx context.Context, reads ...*driver.Read) error {
	return d.explain(ctx, d.Driver.Read(ctx, reads...))
}

// Transact implements [driver.Driver]. If it fails because a later release has migrated the tables, its error says so.
func (d watchedDriver) Transact(ctx context.Context, body func(context.Context, driver.Tx) error) error {
	return d.explain(ctx, d.Driver.Transact(ctx, body))
}

// UnaskedRow returns the error for a query that has returned a row whose name it did not ask for. That happens if the
// database compares texts with a collation instead of byte by byte.
func UnaskedRow(read *driver.Read, name string) error {
	return &store.UnusableError{Reason: fmt.Sprintf(
		"the driver has found %.80q in table %s when it was asked for another name: names must be compared byte by byte, without a collation",
		name, read.Table.Name,
	)}
}

// Put sets a key of a map, and first creates the map if it is nil.
func Put[K comparable, V any](m *map[K]V, id K, v V) {
	if *m == nil {
		*m = map[K]V{}
	}
	(*m)[id] = v
}
