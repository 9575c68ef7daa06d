package postgres

import (
	"context"
	"database/sql"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/postgres/internal/pgsql"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// A connection can't send while rows of a user's query are open. The result of a request must not depend on what the process has
// cached, so one that ever reads in the transaction always fails then. One that only writes, as Send without a key and an id does,
// is held back as usual. If it lacks something that a busy process knows, it asks on a second connection.

var errBlockedByOpenRows = &store.StatementError{Err: errors.New("postgres: a query of the transaction has left rows open, and nothing can be sent beside open rows: read them all or close them first")}

var errRollbackAfterOpenRows = &store.StatementError{Err: errors.New("postgres: the transaction has written beside open rows, and then rolled back to a savepoint: close the rows first, or take the handle from postgres.OpenDB")}

// explainBusy returns errBlockedByOpenRows if they have caused err. pgx's error for that has no type of its own.
func explainBusy(b batcher, err error) error {
	if !pgconn.SafeToRetry(err) || errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded) {
		return err
	}
	conn, _ := b.(*pgx.Conn)
	if holder, ok := b.(interface{ Conn() *pgx.Conn }); ok {
		conn = holder.Conn()
	}
	if conn != nil && conn.PgConn().IsBusy() {
		return errBlockedByOpenRows
	}
	return err
}

// busyTexts are parts of the errors with which pgx, lib/pq and bun's pgdriver report open rows. None has a type for
// that.
var busyTexts = []string{"conn busy", "pq: there is already a query being processed", "pgdriver: Exec: unexpected message",
	"pgdriver: newRows: unexpected message"}

// explainBusySQL is explainBusy for database/sql.
func explainBusySQL(ctx context.Context, tx *sql.Tx, err error) error {
	if err == nil || serverError(err) != nil {
		return err
	}
	cause := err
	if isBadConn(err) { // pgx's driver says that of open rows too, except when it prepares
		var probe *sql.Stmt
		if probe, cause = tx.PrepareContext(ctx, "SELECT 'countersign: are rows open?'"); cause == nil {
			_ = probe.Close()
			return err
		}
	}
	if slices.ContainsFunc(busyTexts, func(text string) bool { return strings.Contains(cause.Error(), text) }) {
		return errBlockedByOpenRows
	}
	return err
}

// hasOpenRows reports whether the request's writes can be held back, while nothing can be sent.
func (t *transaction) hasOpenRows() bool {
	buffer, holdsWrites := t.s.(*bufferedSession)
	return holdsWrites && t.snapshot != nil && buffer.conn.PgConn().IsBusy()
}

// areOfProperties reports whether reads only ask for properties of the store, as the first request of a process does.
func areOfProperties(reads []*driver.Read) bool {
	return !slices.ContainsFunc(reads, func(r *driver.Read) bool { return r.Table.Name != "store" })
}

// runOnSideConn runs a statement on a second connection. A failure is that of the transaction.
func (t *transaction) runOnSideConn(ctx context.Context, st *pgsql.Statement) error {
	ctx, cancel := context.WithTimeout(ctx, max(t.store.options.BusyTimeout, time.Second))
	defer cancel()
	conn, err := t.store.shared.reading.Acquire(ctx)
	if err == nil {
		defer conn.Release()
		err = pgxSession{conn}.run(ctx, &pgsql.Statement{Text: beginReadCommitted}, st, &pgsql.Statement{Text: "COMMIT"})
	}
	if err != nil {
		t.failed = &store.UnavailableError{Reason: "the transaction has open rows, and a second connection has failed", Err: err}
	}
	return t.failed
}
