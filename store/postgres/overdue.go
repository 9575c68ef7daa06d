package postgres

import (
	"context"
	"database/sql"

	"github.com/countersign/countersign/store/internal/overdue"
	"github.com/jackc/pgx/v5"
)

// # Aborting the transaction of a handler that hangs
//
// Package overdue says when a transaction is aborted. The server's idle limit (idle.go) is not enough: it does not end
// a running statement, and the pool would still count the connection as in use.
//
// The abort runs in a goroutine of its own, while the handler may be asleep, inside a statement, or waking up:
//
//  1. It stops the session on the server. It cancels the running statement, because the server would not notice a
//     closed socket before that statement ends, and the pool's replacement would add to the load. Then it closes the
//     socket, which rolls back. Whatever the handler sends from now on fails, also through a *pgx.Conn that it keeps.
//  2. It ends the [Tx], so that no request uses the connection any more.
//  3. It takes the connection out of its pool. A *pgx.Conn is not safe for concurrent use, so one of the store's pool
//     is hijacked, and the handler's goroutine closes it if it ever returns. database/sql has a lock for each
//     connection, so there the abort closes and discards the connection itself.
//  4. It gives back the slots of the limiters, and all else that other transactions could wait for.
//
// After an abort, InTx sends nothing more, and never runs the handler again.

// watchDeadline starts the watch that aborts the current attempt if its handler hangs. stopWatchingServer ends the
// attempt's watch for a failover.
func (t *Tx) watchDeadline(stopWatchingServer func() bool) {
	run := t.body
	if run.abortAt.IsZero() {
		return
	}
	run.watch = overdue.Start(run.abortAt, func() {
		run.abortSession()
		run.releaseConn()
		run.releasePriority()
		stopWatchingServer()
		run.leases.End(overdue.ErrAborted)
		t.mu.Lock()
		defer t.mu.Unlock()
		run.endVerdicts()
	})
}

// wasAborted reports whether the current attempt was aborted. Call it only when the handler is not running.
func (r *retryState) wasAborted() bool { return r.watch.Stop() }

// endAttempt gives back the connection and the slots of the current attempt, unless an abort has done so.
func (r *retryState) endAttempt() {
	if !r.wasAborted() {
		r.releaseConn()
	}
}

// disconnect cancels the statement that runs on conn, and closes its socket. Another goroutine may be using conn.
func disconnect(conn *pgx.Conn) {
	ctx, cancel := context.WithTimeout(context.Background(), rollbackTimeout)
	defer cancel()
	wire := conn.PgConn()
	_ = wire.CancelRequest(ctx) // first, because a pooler forgets a client's key when the client disconnects
	_ = wire.Conn().Close()
}

// closeIfAborted closes a connection that an abort has hijacked from the store's pool, as the pool would have done.
func (s *Store) closeIfAborted(runs *retryState, conn *pgx.Conn) {
	if !runs.wasAborted() {
		return
	}
	if beforeClose := s.pool.Config().BeforeClose; beforeClose != nil {
		beforeClose(conn)
	}
	_ = conn.Close(context.Background()) // does not block, because the socket is closed
}

// abortSession takes steps 1 to 3 of an abort on pgx's driver of database/sql.
func (r *sqlRun) abortSession() {
	conn := r.buffer.conn
	disconnect(conn)
	r.t.end()
	// pgx may not have noticed the closed socket. If BEGIN was not sent yet, a pool would then keep the connection.
	r.lock.do(func() { _ = conn.Close(context.Background()) })
	r.lock.end()
	if r.hook != nil {
		r.hook.isDetached.Store(true)
	}
	_ = r.tx.Rollback() // closes the handler's rows and statements
	discard(r.lock.pooled)
}

// abortOnAnyDriver takes steps 1 to 3 of an abort on a driver that hides its socket. Another connection terminates the
// session instead. If its role lacks that right, the rollback waits for the handler's running statement.
func (t *Tx) abortOnAnyDriver(pooled *sql.Conn, tx *sqlTransaction) {
	t.store.terminate(t.body.backend)
	tx.end()
	t.end()
	discard(pooled)
}

// backendName returns the SQL expression that names a server process during one transaction. Its pid alone would not
// do, because a pooler may have given the process to another client by the time of the abort.
func backendName(pid, transactionStart string) string {
	return pid + "::text || '/' || (pg_catalog.date_part('epoch', " + transactionStart + ") * 1000000)::bigint::text"
}

var (
	selectBackend    = backendName("pg_catalog.pg_backend_pid()", "pg_catalog.transaction_timestamp()")
	terminateBackend = "SELECT pg_catalog.pg_terminate_backend(pid) FROM pg_catalog.pg_stat_activity WHERE " +
		backendName("pid", "xact_start") + " = $1"
)

// terminate ends the session with this [backendName], if it is still in the same transaction.
func (s *Store) terminate(backend string) {
	ctx, cancel := context.WithTimeout(context.Background(), rollbackTimeout)
	defer cancel()
	conn, err := s.shared.reading.Acquire(ctx)
	if err != nil {
		return
	}
	defer conn.Release()
	_, _ = conn.Exec(ctx, terminateBackend, backend)
}
