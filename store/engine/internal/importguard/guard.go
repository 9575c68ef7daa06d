// Package importguard keeps requests away from a store while an import into it is unfinished. Every store has this
// guard. The import itself is in package transfer, which only the operators' tools compile.
package importguard

import (
	"context"
	"sync/atomic"

	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// ErrImportUnfinished is the error of every request to a store that has imported only a part of an export.
var ErrImportUnfinished = &store.UnusableError{Reason: "an import into this store is not finished: wait for it, or run it again"}

// CheckImport returns ErrImportUnfinished if an import into the store has begun and is not finished.
func CheckImport(ctx context.Context, r driver.Reader) error {
	run, err := txn.ReadProperty(ctx, r, schema.PropertyByName, schema.ImportProperty)
	if run != "" {
		return ErrImportUnfinished
	}
	return err
}

// importChecks remembers that the check for an unfinished data import has passed, once for reads and once for
// transactions. A check that has passed is not repeated, because an import can only begin in an empty store.
type importChecks struct{ read, transaction atomic.Bool }

// A Target is a store that exported data can be imported into.
type Target struct {
	DB       driver.Driver // the store's raw driver, which works even during an import
	ForgetID func()        // drops the cached store id; called when an import has replaced that id

	importChecks importChecks
}

// ResetChecks makes the store's next read and next transaction check again for an unfinished import. An import calls it
// when it begins.
func (t *Target) ResetChecks() {
	t.importChecks.read.Store(false)
	t.importChecks.transaction.Store(false)
}

// Guard returns the store's driver in a wrapper that refuses all requests while an import is unfinished.
func (t *Target) Guard() driver.Driver {
	return importGuard{Driver: t.DB, passed: &t.importChecks}
}

// GuardJoined wraps db, the driver of a user's open transaction, so that it refuses all requests while an import is
// unfinished.
func (t *Target) GuardJoined(db driver.Driver) driver.Driver {
	return importGuard{Driver: db, passed: &t.importChecks, joined: true}
}

// An importGuard is a driver that refuses all requests while an import is unfinished. Otherwise a message whose
// deduplication record is not imported yet would be handled again.
type importGuard struct {
	driver.Driver
	passed *importChecks
	joined bool // the wrapped driver works inside a user's open transaction
}

// Read implements [driver.Reader]. It fails while an import is unfinished.
func (g importGuard) Read(ctx context.Context, reads ...*driver.Read) error {
	if !g.passed.read.Load() {
		if err := CheckImport(ctx, g.Driver); err != nil {
			return err
		}
		g.passed.read.Store(true)
	}
	return g.Driver.Read(ctx, reads...)
}

// Writable returns an error if no transaction can begin, for example because a data import is unfinished.
//
// Writable runs before a request is queued for a group commit. So its check for an import can use the caller's context,
// and does not count towards the queue's timeout.
func (g importGuard) Writable(ctx context.Context) error {
	if err := g.Driver.Writable(ctx); err != nil || g.joined || g.passed.transaction.Load() {
		return err
	}
	return g.checkTransaction(ctx, g.Driver)
}

// Transact implements [driver.Driver]. It fails while an import is unfinished.
func (g importGuard) Transact(ctx context.Context, body func(context.Context, driver.Tx) error) error {
	if g.passed.transaction.Load() {
		return g.Driver.Transact(ctx, body)
	}
	if g.joined {
		// In a user's transaction, run the check for an unfinished import inside the driver's Transact. The check reads
		// the database, and Transact may have to take the database's write lock before any read.
		return g.Driver.Transact(ctx, func(ctx context.Context, tx driver.Tx) error {
			if err := g.checkTransaction(ctx, tx); err != nil {
				return err
			}
			return body(ctx, tx)
		})
	}
	// Check for an import outside the transaction, because body may use an optimistic write ([driver.Guesser]), which
	// must be the transaction's first statement.
	if err := g.checkTransaction(ctx, g.Driver); err != nil {
		return err
	}
	return g.Driver.Transact(ctx, body)
}

func (g importGuard) checkTransaction(ctx context.Context, r driver.Reader) error {
	if err := CheckImport(ctx, r); err != nil {
		return err
	}
	g.passed.read.Store(true)
	g.passed.transaction.Store(true)
	return nil
}
