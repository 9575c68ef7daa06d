package sqlitedb

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/store"
	lib "modernc.org/sqlite/lib"
)

// code returns SQLite's primary result code of an error, or 0.
func code(err error) int { return extendedCode(err) & 0xff }

// passing says for result codes what is wrong at the moment.
var passing = map[int]string{
	lib.SQLITE_FULL:      "disk full",
	lib.SQLITE_NOMEM:     "out of memory",
	lib.SQLITE_IOERR:     "the file could not be read or written",
	lib.SQLITE_PROTOCOL:  "the file could not be read or written",
	lib.SQLITE_INTERRUPT: "the file could not be read or written",
	lib.SQLITE_ABORT:     "the file could not be read or written",
}

// operators says for result codes what an operator must mend.
var operators = map[int]string{
	lib.SQLITE_NOTADB:   "not a database",
	lib.SQLITE_CORRUPT:  "the database is corrupt",
	lib.SQLITE_CANTOPEN: "the file can't be opened",
	lib.SQLITE_PERM:     "the file can't be opened",
	lib.SQLITE_AUTH:     "the file can't be opened",
}

// explain returns the error for a statement that SQLite has not carried out.
func explain(err error) error {
	if extendedCode(err) == lib.SQLITE_IOERR_GETTEMPPATH {
		return &store.UnavailableError{Reason: noTempFolder, Err: err}
	}
	switch code := code(err); code {
	case lib.SQLITE_BUSY, lib.SQLITE_LOCKED:
		return &store.BusyError{Err: err}
	case lib.SQLITE_READONLY:
		return &store.ReadOnlyError{Err: err}
	case lib.SQLITE_CONSTRAINT, lib.SQLITE_MISMATCH, lib.SQLITE_TOOBIG, lib.SQLITE_RANGE, lib.SQLITE_MISUSE:
		return &store.StatementError{Err: err}
	case lib.SQLITE_ERROR:
		if strings.Contains(err.Error(), "no such table") { // there is no code for it
			return &store.UnusableError{Reason: "a table is missing", Err: err}
		}
		return &store.StatementError{Err: err}
	default:
		if reason, known := operators[code]; known {
			return &store.UnusableError{Reason: reason, Err: err}
		}
		if reason, known := passing[code]; known {
			return &store.UnavailableError{Reason: reason, Err: err}
		}
	}
	return &store.UnavailableError{Reason: "the database can't carry the statement out", Err: err}
}

// Classify tells whether you can retry after an error of a statement of your own. The
// result has one of the kinds that all errors of this library have:
//
//   - [countersign.ErrRefused], as a [*store.StatementError]: it would fail again.
//   - [countersign.ErrRetryable]: nothing was written. Repeat the whole transaction later.
//     That also covers what an operator has to mend, as a full disk or a missing table.
//   - [countersign.ErrUnknownOutcome]: the file could not be written. If the statement
//     was in a transaction that you have not committed, nothing was written.
//
// The driver's error stays reachable. Nil, an error that has a kind, and one that is not
// the database's are returned as they are.
func Classify(err error) error {
	if err == nil || countersign.KindOf(err) != nil {
		return err
	}
	if extendedCode(err) == lib.SQLITE_CONSTRAINT_COMMITHOOK {
		return errRolledBackInBody
	}
	switch code(err) {
	case 0: // not SQLite's
		if errors.Is(err, sql.ErrTxDone) {
			return store.ErrTxDone
		}
		return err
	case lib.SQLITE_IOERR:
		return &durable.UnknownOutcomeError{Op: durable.OpStatement, Err: err}
	}
	return explain(err)
}

// wrap turns an error of the driver into one that users can act on. It leaves those of this
// module as they are. It is only for errors after which nothing was written.
func wrap(err error, waited time.Duration) error {
	switch {
	case err == nil || countersign.KindOf(err) != nil:
		return err
	case errors.Is(err, context.Canceled), errors.Is(err, context.DeadlineExceeded):
		return &store.NotTakenError{Err: err}
	case errors.Is(err, sql.ErrTxDone):
		return store.ErrTxDone
	case errors.Is(err, driver.ErrBadConn), errors.Is(err, sql.ErrConnDone):
		return &store.UnavailableError{Reason: "the connection was lost", Err: err}
	}
	err = explain(err)
	if busy, ok := errors.AsType[*store.BusyError](err); ok {
		busy.Waited = waited
	} else if own, ok := errors.AsType[*store.StatementError](err); ok {
		// The rules saw every record that the request touches, in the same transaction. So a
		// constraint that fires all the same is never taken for a duplicate.
		return &store.UnusableError{Reason: "the tables or their rows are not as this library makes them", Err: own.Err}
	}
	return err
}
