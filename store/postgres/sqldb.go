package postgres

import (
	"context"
	"database/sql"
	"errors"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/store"
)

// A SQLStore runs transactions on a *sql.DB: see [Store.OnSQL].
type SQLStore struct {
	store *Store
	db    *sql.DB
}

// A SQLTx is a [Tx] on a transaction of database/sql. Its PGX is nil.
type SQLTx struct {
	*Tx
	// SQL is the database's own transaction, for statements of yours. InTx ends it. If you
	// call its Commit or Rollback, also deferred, nothing is written, and InTx returns [store.ErrTxDone].
	SQL *sql.Tx

	savepointCarrier
}

// Record records a job in this transaction, so that a worker runs it only if the transaction commits. trigger is the job kind,
// and payload is encoded as JSON. Recording the same trigger and id again changes nothing, even after that job has ended. If
// the payload differs, the error is an [*github.com/countersign/countersign/occurrence.IDConflictError].
//
// The job is in the default queue. For a typed payload, a delay or another queue, pass this transaction to
// [github.com/countersign/countersign/occurrence.Job.Record] instead.
func (t SQLTx) Record(ctx context.Context, trigger, id string, payload any) error {
	return t.Tx.Record(ctx, trigger, id, payload)
}

// OnSQL is for applications that use Postgres through database/sql. Its InTx, and so
// package once, gives the body a *sql.Tx of your db, which must lead to the database of the store.
// The first InTx on a handle compares the databases, and returns a [*countersign.MalformedError] if the
// handle leads to another store's tables. A copy of the database has the same id, and passes.
//
// Take db from [OpenDB]. Then a transaction needs no more round trips than [Store.InTx], and two more inside a wrapper
// with a method Raw, such as github.com/XSAM/otelsql around [Connector]. Any other handle works too, but each request
// is sent at once. With other drivers than pgx's (package github.com/jackc/pgx/v5/stdlib), each statement is a round
// trip, and two things are not prevented. If a body sends ROLLBACK as SQL text and goes on, its later statements commit
// on their own; InTx still fails. And a wait for a frozen server ends only when the driver gives up.
//
// If db has a limit of connections, or takes them from a pool of pgx's, the transactions leave one of them free,
// so that a body can read through db. A handle from stdlib.OpenDBFromPool doesn't show its pool. So the store finds
// that pool's size by trying, and can't count the transactions of other handles on it, unless it is the store's own
// pool.
//
// The result has only transactions. [store.AnyWith] joins it with the store into one value that every package accepts.
func (s *Store) OnSQL(db *sql.DB) SQLStore { return SQLStore{s, db} }

// Telemetry returns that of the store, or nil.
func (d SQLStore) Telemetry() countersign.Telemetry {
	if d.store == nil {
		return nil
	}
	return d.store.Telemetry()
}

// InTx is [Store.InTx] with a transaction of database/sql.
func (d SQLStore) InTx(ctx context.Context, body func(ctx context.Context, tx *SQLTx) error) error {
	if body == nil {
		return &countersign.MalformedError{Field: "body", Reason: "is nil"}
	}
	if err := store.CheckHandle(d.db); err != nil {
		return err
	}
	if err := d.store.enterWriting(ctx); err != nil {
		return err
	}
	defer d.store.calls.Leave()
	return d.store.repeatBody(ctx, func(runs *retryState) (bool, error) { return d.attempt(ctx, runs, body) })
}

// attempt is [Store.attempt] on a connection of the caller's handle.
func (d SQLStore) attempt(ctx context.Context, runs *retryState, body func(ctx context.Context, tx *SQLTx) error) (repeat bool, err error) {
	var slots sqlSlots
	defer slots.release()
	ctx, err = d.acquireSlots(ctx, &slots)
	if err != nil {
		return isConnectionLost(err), err
	}
	if d.store.calls.Closed() { // during the wait for the slots
		return false, store.ErrClosed
	}
	pooled, inside, err := d.acquireFrom(ctx, slots.hidden)
	if err != nil {
		return isConnectionLost(err), err
	}
	defer func() { _ = pooled.Close() }()
	defer slots.hidden.Hold()()
	if d.store.calls.Closed() { // during the wait for the connection
		return false, store.ErrClosed
	}
	if err := d.checkDatabase(ctx, pooled); err != nil {
		return isConnectionLost(err), err
	}
	if inside.conn == nil {
		return d.attemptOnAnyDriver(ctx, pooled, runs, body)
	}
	return d.attemptOnPGX(ctx, pooled, inside, runs, body)
}

// acquirePrimary is [Store.acquirePrimary] for a handle, which can't be reset. It closes read-only
// connections until it gets a new one. If that is read-only, too, it is kept for a moment.
func (d SQLStore) acquirePrimary(ctx context.Context) (*sql.Conn, pgxDriverConn, error) {
	const key = "countersign/kept"
	for left := d.idleConnections() + 1; ; left-- {
		pooled, inside, err := d.acquire(ctx)
		conn := inside.conn
		if conn == nil || !d.store.isStillReadOnly(ctx, conn) {
			return pooled, inside, err
		}
		data := conn.PgConn().CustomData()
		if left == 0 {
			data[key] = time.Now()
		}
		if kept, _ := data[key].(time.Time); left == 0 || time.Since(kept) < resetPause {
			return pooled, inside, nil
		}
		_ = conn.Close(ctx)
		_ = pooled.Close()
	}
}

// idleConnections also counts those that wait in the pool of a [connector].
func (d SQLStore) idleConnections() int {
	if own, ok := d.db.Driver().(*connector); ok && own.pool != nil {
		return int(own.pool.Stat().IdleConns())
	}
	return d.db.Stats().Idle
}

// acquire takes a connection out of the caller's pool. It does not wait for ever.
func (d SQLStore) acquire(ctx context.Context) (*sql.Conn, pgxDriverConn, error) {
	wait, cancel := context.WithTimeout(ctx, d.store.options.BusyTimeout)
	defer cancel()
	started := time.Now()
	pooled, err := d.db.Conn(wait)
	if err != nil && wait.Err() != nil {
		runner.NoteStarved(ctx)
	}
	switch {
	case err == nil:
	case ctx.Err() != nil:
		return nil, pgxDriverConn{}, &store.NotTakenError{Err: countersign.ContextError(ctx)}
	case errors.Is(err, context.DeadlineExceeded):
		return nil, pgxDriverConn{}, &store.BusyError{Waited: time.Since(started), Err: err}
	default:
		return nil, pgxDriverConn{}, wrap(explainParameter(err, ""), time.Since(started))
	}
	var inside pgxDriverConn
	err = pooled.Raw(func(c any) error {
		inside = unwrapPGX(c)
		if inside.conn == nil {
			return nil
		}
		if inside.own != nil {
			// The transaction has a slot. But database/sql connects without its context if it has had to wait.
			inside.own.endLoan()
		}
		return checkEncoding(inside.conn)
	})
	if err != nil {
		return nil, pgxDriverConn{}, errors.Join(err, pooled.Close())
	}
	return pooled, inside, nil
}
