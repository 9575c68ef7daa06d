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

// Run runs body in a transaction that no other request shares. If the commit's outcome is unknown, Run calls the
// callback unknown with the cause, and returns the callback's error.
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

// RunContended runs body in a transaction like [Run], but keeps a stalled process from holding its row locks for long.
// Use it if other processes need the locked rows, such as a job kind's settings.
//
// A database server that supports it aborts the transaction if this process sends nothing for a second. Each retry
// doubles that time, up to a minute, in case the process is only slow.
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

// CheckCall makes the checks that every store method starts with. It returns err, the result of validating the request,
// if that is not nil. Otherwise it returns an error if the store is closed or ctx is nil.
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

// DefinitionAttempts is the maximum number of tries for a request whose payload schema changes between validation and
// write. Each try validates the request's jobs or events against the newest schema.
const DefinitionAttempts = 10

// A watchedDriver wraps a driver to give a clear error when a newer release of this library has migrated the database
// under this running process. A migration that this release can't work with renames the tables. Every statement then
// fails, and nothing is written.
type watchedDriver struct {
	driver.Driver
	newer func(context.Context) error
}

// WatchSchema wraps db so that its errors say when a newer release of this library has migrated the database.
//
// The callback newer checks for such a migration, and returns an error if it finds one. It is called when a statement
// finds the tables unusable, and its error replaces the statement's. If newer is nil, WatchSchema returns db.
func WatchSchema(db driver.Driver, newer func(context.Context) error) driver.Driver {
	if newer == nil {
		return db
	}
	return watchedDriver{db, newer}
}

// explain makes a [*store.UnusableError] more specific if its cause is that a newer release of this library has
// migrated the database. It then returns an error that says so. Otherwise it returns err.
func (d watchedDriver) explain(ctx context.Context, err error) error {
	if _, unusable := errors.AsType[*store.UnusableError](err); !unusable {
		return err
	}
	// Limit the check for a newer schema to a second, because it may have to wait for a free connection.
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	if newer := d.newer(ctx); newer != nil {
		return newer
	}
	return err
}

// Read runs the reads on the wrapped driver. If they fail because a newer release of this library has migrated the
// tables, the error says so.
func (d watchedDriver) Read(ctx context.Context, reads ...*driver.Read) error {
	return d.explain(ctx, d.Driver.Read(ctx, reads...))
}

// Transact runs body in a transaction of the wrapped driver. If it fails because a newer release of this library has
// migrated the tables, the error says so.
func (d watchedDriver) Transact(ctx context.Context, body func(context.Context, driver.Tx) error) error {
	return d.explain(ctx, d.Driver.Transact(ctx, body))
}

// UnaskedRow returns the error for a look-up by a text key that has found a row with a different key. name is the key
// of the found row. This happens if the database compares text with a collation, such as a case-insensitive one,
// instead of byte by byte.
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
