package postgres

import (
	"context"

	"github.com/countersign/countersign/internal/backend/pgconfig"
	"github.com/countersign/countersign/internal/backend/reasons"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/postgres/internal/connections"
	"github.com/jackc/pgx/v5"
)

// What a connection says about its server can be false behind a pooler. The functions here ask the server.

// selectLockWait tells whether a process ($1) waits for a lock. A pooler gives its clients process ids
// that the server does not have. Then it tells whether a session of the same user waits for a table
// of the schema ($2). That can be another session, so a slow statement may be cancelled
// needlessly while a table is locked.
const selectLockWait = `SELECT coalesce(
(SELECT wait_event_type IS NOT DISTINCT FROM 'Lock' FROM pg_catalog.pg_stat_activity WHERE pid = $1::bigint),
EXISTS (SELECT FROM pg_catalog.pg_locks l
  JOIN pg_catalog.pg_stat_activity a ON a.pid = l.pid
  JOIN pg_catalog.pg_class c ON c.oid = l.relation
  JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
  WHERE l.locktype = 'relation' AND NOT l.granted AND n.nspname = $2::text
    AND a.datname = pg_catalog.current_database() AND a.usename = session_user))`

// waitsForLock asks on another connection. It returns false if that fails. Statements that wait for
// the tables of one store can hold the whole pool, which other stores need.
func (s *Store) waitsForLock(ctx context.Context, conn *pgx.Conn) bool {
	other, exhausted, err := acquireUnlessExhausted(ctx, s.pool)
	if exhausted {
		other, err = s.shared.reading.Acquire(ctx)
	}
	if err != nil {
		return false
	}
	defer other.Release()
	var waits bool
	err = other.QueryRow(ctx, selectLockWait, conn.PgConn().PID(), s.options.Schema).Scan(&waits)
	return err == nil && waits
}

// isStillReadOnly is [pgconfig.IsReadOnly], confirmed by the server. PgBouncer greets every client with the
// settings of its first server connection, also after that server was promoted.
func (s *Store) isStillReadOnly(ctx context.Context, conn *pgx.Conn) bool {
	const key = "countersign/stale settings"
	data := conn.PgConn().CustomData()
	if !pgconfig.IsReadOnly(conn.PgConn()) || data[key] != nil {
		return false
	}
	ctx, cancel := s.withAnswerLimit(ctx)
	defer cancel()
	var setting string
	err := conn.QueryRow(ctx, "SHOW transaction_read_only").Scan(&setting)
	if err != nil || setting == "on" {
		return true
	}
	if pgconfig.IsReadOnly(conn.PgConn()) { // a server would have reported the change with its answer
		data[key] = true
	}
	return false
}

// errSharedSessions says that the pool prepares statements, and that its pooler would lose them.
var errSharedSessions = &store.UnusableError{Reason: reasons.SharedSessions}

// checkPooler returns [errSharedSessions] at the start, where otherwise calls would fail at random later. If canSwitch, the caller
// will do without prepared statements after that error, so a doubt is enough for it. Otherwise it takes a proof.
func (s *Store) checkPooler(caller context.Context, canSwitch bool) (err error) {
	if s.pool.Config().ConnConfig.DefaultQueryExecMode != pgx.QueryExecModeCacheStatement {
		return nil
	}
	if s.shared.isPoolerChecked.Swap(true) { // many tenants must not open a connection each
		return nil
	}
	defer func() { s.shared.isPoolerChecked.Store(err == nil) }()
	ctx, cancel := s.withAnswerLimit(caller)
	defer cancel()
	conn, err := s.acquireFirst(ctx)
	if err != nil {
		return err
	}
	direct, err := connections.IsDirect(ctx, conn.Conn())
	s.release(conn)
	if direct || err != nil {
		return s.migrateError(caller, err)
	}
	if connections.LosesStatements(ctx, s.pool, canSwitch) {
		return errSharedSessions
	}
	return nil
}
