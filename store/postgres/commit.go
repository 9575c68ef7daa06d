package postgres

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/internal/remote"
	"github.com/countersign/countersign/store/postgres/internal/pgsql"
	"github.com/jackc/pgx/v5"
)

// # Committing
//
// A commit sends the transaction's last statements and COMMIT in one round trip. It ends in one of three ways:
//
//   - It returns nil only if the transaction is durable: on the server's disk, and on the synchronous standby if there
//     is one. Only then are other processes notified.
//   - It returns an [*unknownError] if COMMIT may have taken effect, but no answer or no confirmation came. Nobody may
//     repeat the transaction then.
//   - Any other error means that nothing was committed.
//
// Durability depends on settings that can change at any time. So each transaction runs a [stateQuery] before its
// COMMIT, which turns synchronous_commit on if it is off, and finds out whether there is a standby. If there is one,
// COMMIT gets a round trip of its own: see standby.go.

// commit sends the statements and COMMIT, and after a success sends the notifications to other processes. It still
// waits a moment for the server's answer after ctx has ended. It takes one round trip, or two with a synchronous
// standby. After a long idle time it takes one more, to check that the server has not ended the session.
func (s *Store) commit(
	ctx context.Context, conn *pgx.Conn, idle *idleTimer, statements []*pgsql.Statement, wal walWrite, notifications []string,
) (err error) {
	ctx, cancel := withGracePeriod(ctx)
	defer cancel()
	if s.expectsStandby.Load() {
		err = s.commitSeparately(ctx, conn, idle, statements, wal)
	} else if err = idle.checkSession(ctx, conn); err == nil {
		var state sessionState
		err = s.commitInBatch(ctx, conn, append(statements, s.askState(&state)), &state)
	}
	if err == nil {
		s.notify(notifications)
	}
	return err
}

// commitWithoutStandby sends the statements and COMMIT, and then the notifications, like [Store.commit]. It saves the
// query that asks whether the server has a synchronous standby. Use it only if that query has just shown, in the same
// transaction, that there is none.
func (s *Store) commitWithoutStandby(ctx context.Context, conn *pgx.Conn, statements []*pgsql.Statement, notifications []string) error {
	ctx, cancel := withGracePeriod(ctx)
	defer cancel()
	err := s.commitInBatch(ctx, conn, statements, &sessionState{})
	if err == nil {
		s.notify(notifications)
	}
	return err
}

// commitInBatch sends the statements and COMMIT in one round trip. If state says that the server has a synchronous
// standby, it then waits until the standby has the commit. One of the statements may fill state in.
func (s *Store) commitInBatch(ctx context.Context, conn *pgx.Conn, statements []*pgsql.Statement, state *sessionState) error {
	end := &pgsql.Statement{Text: "COMMIT"}
	err := pgxSession{conn}.run(ctx, append(statements, end)...)
	if end.Tag == "COMMIT" { // the transaction has committed, even if the connection failed afterwards
		// Wait separately for the synchronous standby, if any. COMMIT succeeds even if its own wait for the standby is
		// cancelled, and a batch's result does not show whether that happened.
		return s.confirm(ctx, conn, *state)
	}
	return failedCommit(conn, end, err)
}

// errRolledBack says that the server answered COMMIT with ROLLBACK, as it does in a transaction that has failed.
var errRolledBack = &store.UnavailableError{Reason: "not committed", Err: errors.New("postgres: the server answered COMMIT by ROLLBACK")}

// failedCommit returns the error of a batch in which the COMMIT statement, end, did not succeed. That is an
// [*unknownError] unless it is certain that nothing was committed.
func failedCommit(conn *pgx.Conn, end *pgsql.Statement, err error) error {
	switch {
	case end.Tag != "":
		return errRolledBack
	case surelyNotCommitted(err):
		rollback(conn)
		return lostConnection(err)
	}
	return &unknownError{err}
}

// commitSeparately commits in two round trips, on a server that is expected to have a synchronous standby. The first
// sends the statements. The second sends COMMIT, so that its answer shows whether the standby has confirmed it.
//
// wal is a dummy write that precedes COMMIT. Postgres waits for the standby only if the transaction has written WAL.
func (s *Store) commitSeparately(
	ctx context.Context, conn *pgx.Conn, idle *idleTimer, statements []*pgsql.Statement, wal walWrite,
) error {
	defer rollback(conn)
	var state sessionState
	idle.restart()
	if err := (pgxSession{conn}).run(ctx, append(statements, s.askState(&state))...); err != nil {
		return lostConnection(err)
	}
	if err := idle.checkSession(ctx, conn); err != nil {
		return err
	}
	if !state.hasStandby {
		wal = noWAL
	}
	_, err := s.commitOnStandby(ctx, conn, state.server, string(wal)+"; COMMIT")
	return err
}

// stateBeforeEarlyUnlock is the query that prepares an asynchronous commit. It reads the server's id, its standbys and
// the isolation level, and then turns synchronous_commit off for the transaction. The server evaluates columns from
// left to right, so the values read are those from before the change.
var stateBeforeEarlyUnlock = newStateQuery(", pg_catalog.set_config('synchronous_commit', 'off', true)")

// commitUnlockingEarly commits so that the transaction's locks are released before the disk flush, and still returns
// only when the commit is durable. Claims use it, so that the next claim need not wait for the disk.
//
//  1. It commits asynchronously, which releases the locks.
//  2. In the same round trip, a second transaction locks ownRow, a row that the first has written, and commits
//     synchronously. That writes WAL, and the WAL is flushed in order, so the first commit is on disk when the second
//     is. A logical decoding message would do too, but change data capture would get one for each claim. So such a
//     message is sent only if another transaction has locked ownRow.
//  3. If the server has got a synchronous standby meanwhile, [Store.flushWAL] waits for that standby, because a batch
//     does not show whether a commit's wait was cancelled.
//
// After any error that follows step 1, it is unknown whether the commit is durable.
func (s *Store) commitUnlockingEarly(ctx context.Context, conn *pgx.Conn, statements []*pgsql.Statement, ownRow *driver.Read, notifications []string) error {
	ctx, cancel := withGracePeriod(ctx)
	defer cancel()
	var state sessionState
	end := &pgsql.Statement{Text: "COMMIT"}
	lock := s.texts.Find(ownRow)
	statements = append(statements, s.ask(stateBeforeEarlyUnlock, func(row []any) { state = s.recordState(row) }), end)
	settings := &pgsql.Statement{Text: "SELECT " + flushAtCommit + ", " + pgsql.PlannerSettings[lock.Planning].Set}
	statements = append(statements, settings, lock)
	err := ownSession{conn}.run(ctx, statements...)
	switch {
	case end.Tag != "COMMIT":
		return failedCommit(conn, end, err)
	case err != nil:
		return &unknownError{err}
	case state.hasStandby, ownRow.Found.Len() == 0:
		err = s.flushWAL(ctx, conn, state.server)
	}
	if err == nil {
		s.notify(notifications)
	}
	return err
}

// withGracePeriod returns a context for statements that should not be cut off, such as COMMIT. It ends a second after
// ctx, and after [answerTimeout] at the latest.
func withGracePeriod(ctx context.Context) (context.Context, context.CancelFunc) {
	return remote.Patient(ctx, answerTimeout)
}

// An unknownError says that COMMIT was sent, and that it is not known whether the transaction is durably committed.
type unknownError struct{ err error }

func (e *unknownError) Error() string { return e.err.Error() }

func (e *unknownError) Unwrap() error { return e.err }

func isUnknown(err error) bool {
	_, ok := errors.AsType[*unknownError](err)
	return ok
}

const rollbackTimeout = 5 * time.Second

// rollback rolls back the connection's transaction, if one is open. It ignores errors, because the pool discards a
// connection that is released inside a transaction.
func rollback(conn *pgx.Conn) {
	if conn.IsClosed() || conn.PgConn().TxStatus() == 'I' {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), rollbackTimeout)
	defer cancel()
	_, _ = conn.Exec(ctx, "ROLLBACK")
}

// A sessionState is what a transaction has found out about its server, standbys and isolation level. It is read in each
// transaction, and not once per connection, because settings can change at any time and a pooler can switch servers.
type sessionState struct {
	server serverID // identifies the server process; 0 until the server has answered
	// transaction identifies a transaction that the user has begun, by its start time in microseconds.
	transaction    int64
	hasStandby     bool // commits wait for a synchronous standby
	hasSnapshot    bool // all statements read one snapshot: REPEATABLE READ or SERIALIZABLE
	isSerializable bool
}

// A serverID identifies a server process, and changes with a restart or a failover. It is the server's start time in
// microseconds.
type serverID int64

const selectServerID = "(pg_catalog.date_part('epoch', pg_catalog.pg_postmaster_start_time()) * 1000000)::bigint"

// These SQL expressions read the standbys and the isolation level. They are columns of the query for a [sessionState].
const (
	standbyNames = "pg_catalog.current_setting('synchronous_standby_names')"
	// waitedFor is the SQL expression for the synchronous standbys that commits wait for. It yields their names, or ''
	// if none is configured. It yields NULL if some are configured but commits don't wait for them.
	waitedFor = "CASE WHEN " + standbyNames + " = '' OR pg_catalog.current_setting('synchronous_commit') NOT IN ('off', 'local')" +
		" AND NOT pg_catalog.pg_is_in_recovery() THEN " + standbyNames + " END"
	isolationLevel = "pg_catalog.current_setting('transaction_isolation')"
)

// flushAtCommit is the SQL expression that makes the current transaction's commit wait for the server's disk, also if
// synchronous_commit is off. The caller acknowledges what was committed, so a crash must not lose it. Any other value
// of synchronous_commit is kept, and the session has its own value again after the transaction.
const flushAtCommit = "CASE pg_catalog.current_setting('synchronous_commit')" +
	" WHEN 'off' THEN pg_catalog.set_config('synchronous_commit', 'local', true) END"

// A stateQuery is a SELECT that returns the server's id, its synchronous standbys and the isolation level, and perhaps
// more columns. Every transaction that writes the library's rows runs one before COMMIT. So the query also makes that
// commit durable, by turning synchronous_commit on if it is off.
type stateQuery struct {
	carrier *pgsql.Carrier
	types   []driver.Type
}

// stateColumns is the number of standard columns that every [stateQuery] begins with, and so the index of its first
// extra column.
const stateColumns = 4

// newStateQuery returns a query for the server's id, its standbys and the isolation level, followed by extra columns.
// more is the SQL of those columns, with a leading comma, and moreTypes has the types of those that are read.
func newStateQuery(more string, moreTypes ...driver.Type) stateQuery {
	text := "SELECT " + selectServerID + ", " + waitedFor + ", " + isolationLevel + ", " + flushAtCommit + more
	return stateQuery{
		carrier: pgsql.NewCarrier(text),
		types:   append([]driver.Type{driver.Integer, driver.Text, driver.Text, driver.Text}, moreTypes...),
	}
}

// onlyState is the query for the server's id, its standbys and the isolation level, with no extra columns.
var onlyState = newStateQuery("")

// askState returns a statement that reads the server's id, whether it has a synchronous standby, and the isolation
// level into state.
func (s *Store) askState(state *sessionState) *pgsql.Statement {
	return s.ask(onlyState, func(row []any) { *state = s.recordState(row) })
}

// ask returns a statement that runs the query q, and passes its single result row to onRow.
func (s *Store) ask(q stateQuery, onRow func(row []any)) *pgsql.Statement {
	return &pgsql.Statement{Text: q.carrier.Text, Carrier: q.carrier, Types: q.types, OnRow: onRow}
}

// recordState parses the result row of a [stateQuery]. It also remembers the server's id and whether the server has a
// synchronous standby, for later transactions.
func (s *Store) recordState(row []any) sessionState {
	names, isText := row[1].(string)
	level, _ := row[2].(string)
	state := sessionState{
		server:         serverID(row[0].(int64)),
		hasStandby:     names != "",
		hasSnapshot:    !strings.HasPrefix(level, "read "),
		isSerializable: level == string(pgx.Serializable),
	}
	if state.isSerializable {
		s.hasSeenSerializable.Store(true)
	}
	if !isText || names != "" {
		s.hasNamedStandby.Store(true)
	}
	s.shared.failover.lastServer.Store(int64(state.server))
	s.expectsStandby.Store(state.hasStandby)
	return state
}

// freshState is how long a query result of "no synchronous standby" stays valid, so that a commit need not ask again.
// The commit misses a standby that is added within that time. Postgres gives no guarantee in that moment either,
// because each server process notices a new standby at a different time.
const freshState = 10 * time.Millisecond

// hasJustSeenNoStandby reports whether this transaction found, less than [freshState] ago, that the server has no
// synchronous standby. The commit then need not ask again.
//
// It is always false once the store has seen synchronous_standby_names set. With that setting, a user's statement could
// make the commit wait for a standby at any time, by changing synchronous_commit.
func (t *Tx) hasJustSeenNoStandby() bool {
	return t.snapshot.server != 0 && !t.store.hasNamedStandby.Load() && time.Since(t.snapshot.askedAt) < freshState
}

// renewState queues a query, ahead of st, that asks whether the server has a synchronous standby. The commit can then
// reuse the answer. renewState does nothing while the previous answer is still fresh.
//
// The query is nearly free here: st needs a SELECT that changes planner settings anyway, and the two are merged.
func (t *transaction) renewState(st *pgsql.Statement) {
	_, isBuffered := t.s.(*bufferedSession)
	now := time.Now()
	if !isBuffered || st.Planning == pgsql.AnyPlan || t.snapshot.server == 0 || now.Sub(t.snapshot.askedAt) < freshState/2 {
		return
	}
	t.queued = append(t.queued, t.store.ask(onlyState, func(row []any) {
		t.snapshot.sessionState, t.snapshot.askedAt = t.store.recordState(row), now
	}))
}
