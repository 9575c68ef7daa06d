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

// commit runs the statements and COMMIT, and lets the server answer for a while after the
// caller's context has ended. Then it tells others. That is one round trip, or two with a
// synchronous standby. After a long silence it is one more: see [idleTimer.checkSession].
func (s *Store) commit(
	ctx context.Context, conn *pgx.Conn, idle *idleTimer, statements []*pgsql.Statement, wal walWrite, told []string,
) (err error) {
	ctx, cancel := patient(ctx)
	defer cancel()
	if s.expectsStandby.Load() {
		err = s.commitSeparately(ctx, conn, idle, statements, wal)
	} else if err = idle.checkSession(ctx, conn); err == nil {
		var state sessionState
		err = s.commitInBatch(ctx, conn, append(statements, s.askState(&state)), &state)
	}
	if err == nil {
		s.tell(told)
	}
	return err
}

// commitWithoutStandby is [Store.commit] for a transaction whose server has just said that it has no standby.
func (s *Store) commitWithoutStandby(ctx context.Context, conn *pgx.Conn, statements []*pgsql.Statement, told []string) error {
	ctx, cancel := patient(ctx)
	defer cancel()
	err := s.commitInBatch(ctx, conn, statements, &sessionState{})
	if err == nil {
		s.tell(told)
	}
	return err
}

// commitInBatch sends COMMIT with the statements, which can fill in state.
func (s *Store) commitInBatch(ctx context.Context, conn *pgx.Conn, statements []*pgsql.Statement, state *sessionState) error {
	end := &pgsql.Statement{Text: "COMMIT"}
	err := pgxSession{conn}.run(ctx, append(statements, end)...)
	if end.Tag == "COMMIT" { // whatever became of the connection after that
		return s.confirm(ctx, conn, *state) // a batch does not show whether the wait for a standby was cancelled
	}
	return failedCommit(conn, end, err)
}

// errRolledBack says that the server answered COMMIT by ROLLBACK.
var errRolledBack = &store.UnavailableError{Reason: "not committed", Err: errors.New("postgres: the server answered COMMIT by ROLLBACK")}

// failedCommit returns the error of a batch whose COMMIT, which is end, was not confirmed.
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

// The server evaluates the columns from left to right, so the state is that from before the change of the setting.
var stateBeforeEarlyUnlock = newStateQuery(", pg_catalog.set_config('synchronous_commit', 'off', true)")

// commitUnlockingEarly is [Store.commit] for a transaction whose locks must not wait for the disk.
//
//  1. It commits asynchronously, which releases the locks.
//  2. In the same round trip, a second transaction locks ownRow, and commits synchronously. That writes WAL, and the
//     WAL is flushed in order, so the first commit is on disk when the second is. A logical message would do too, but
//     change data capture would get one for each claim. It is sent only if the row was taken.
//  3. If the server has got a synchronous standby meanwhile, [Store.flushWAL] follows, because a batch does not show whether its wait was cancelled.
//
// Any error after step 1 is an unknown outcome.
func (s *Store) commitUnlockingEarly(ctx context.Context, conn *pgx.Conn, statements []*pgsql.Statement, ownRow *driver.Read, told []string) error {
	ctx, cancel := patient(ctx)
	defer cancel()
	var state sessionState
	end := &pgsql.Statement{Text: "COMMIT"}
	lock := s.texts.Find(ownRow)
	statements = append(statements, s.ask(stateBeforeEarlyUnlock, func(row []any) { state = s.noteState(row) }), end)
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
		s.tell(told)
	}
	return err
}

// patient is the context of what must not be cut off while it is under way.
func patient(ctx context.Context) (context.Context, context.CancelFunc) {
	return remote.Patient(ctx, answerTimeout)
}

// unknownError says that COMMIT was sent, and that its result was not seen.
type unknownError struct{ err error }

func (e *unknownError) Error() string { return e.err.Error() }

func (e *unknownError) Unwrap() error { return e.err }

func isUnknown(err error) bool {
	_, ok := errors.AsType[*unknownError](err)
	return ok
}

const rollbackTimeout = 5 * time.Second

// rollback ends the transaction. A connection on which that fails does not go back to the
// pool: Release looks at its state.
func rollback(conn *pgx.Conn) {
	if conn.IsClosed() || conn.PgConn().TxStatus() == 'I' {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), rollbackTimeout)
	defer cancel()
	_, _ = conn.Exec(ctx, "ROLLBACK")
}

// A sessionState is what the server says about itself and the current transaction. Settings change at
// any time, and a pooler can change the server. So it is asked for together with other statements,
// and not once for a connection.
type sessionState struct {
	server      serverID // 0 until the server has answered
	transaction int64    // of a caller's: its start in microseconds, which tells it from the session's next one
	hasStandby  bool     // commits wait for a synchronous standby
	hasSnapshot bool     // all statements read one snapshot: REPEATABLE READ or SERIALIZABLE
}

// A serverID tells one run of one server from all others. It is the server's start in microseconds.
type serverID int64

const selectServerID = "(pg_catalog.date_part('epoch', pg_catalog.pg_postmaster_start_time()) * 1000000)::bigint"

// The server looks up each function of a statement at each call, which is most of what asking for the state costs. So a store
// whose server has named no standby asks only for the names. If one appears, the store takes it for a synchronous one, and asks
// in full from then on.
const (
	standbyNames = "pg_catalog.current_setting('synchronous_standby_names')"
	// waitedFor is NULL if there are names, but commits don't wait for them.
	waitedFor = "CASE WHEN " + standbyNames + " = '' OR pg_catalog.current_setting('synchronous_commit') NOT IN ('off', 'local')" +
		" AND NOT pg_catalog.pg_is_in_recovery() THEN " + standbyNames + " END"
	isolationLevel = "pg_catalog.current_setting('transaction_isolation')"
)

// flushAtCommit makes the current transaction's commit wait for the server's disk, also if synchronous_commit is off.
// The caller acknowledges what was committed, so a crash must not lose it. Stronger values stay, and the session has
// its own value again after the transaction.
const flushAtCommit = "CASE pg_catalog.current_setting('synchronous_commit')" +
	" WHEN 'off' THEN pg_catalog.set_config('synchronous_commit', 'local', true) END"

// A stateQuery returns a [sessionState] without its transaction, and can have more columns. Every transaction that
// writes the library's records runs one before its commit, so it also carries [flushAtCommit].
type stateQuery struct {
	short, full *pgsql.Carrier
	types       []driver.Type
}

const stateColumns = 4

func newStateQuery(more string, moreTypes ...driver.Type) stateQuery {
	text := func(standbys string) string {
		return "SELECT " + selectServerID + ", " + standbys + ", " + isolationLevel + ", " + flushAtCommit + more
	}
	return stateQuery{
		short: pgsql.NewCarrier(text(standbyNames)),
		full:  pgsql.NewCarrier(text(waitedFor)),
		types: append([]driver.Type{driver.Integer, driver.Text, driver.Text, driver.Text}, moreTypes...),
	}
}

var onlyState = newStateQuery("")

// What a store knows about the names of standbys.
const (
	namesUnknown int32 = iota
	namesAbsent
	namesSeen
)

// askState returns the statement that fills in state.
func (s *Store) askState(state *sessionState) *pgsql.Statement {
	return s.ask(onlyState, func(row []any) { *state = s.noteState(row) })
}

// ask returns the statement for a query.
func (s *Store) ask(q stateQuery, onRow func(row []any)) *pgsql.Statement {
	form := q.full
	if s.standbyNames.Load() == namesAbsent {
		form = q.short
	}
	return &pgsql.Statement{Text: form.Text, Carrier: form, Types: q.types, OnRow: onRow}
}

// noteState returns the state of a row of a [stateQuery].
func (s *Store) noteState(row []any) sessionState {
	names, isText := row[1].(string)
	level, _ := row[2].(string)
	state := sessionState{
		server:      serverID(row[0].(int64)),
		hasStandby:  names != "",
		hasSnapshot: !strings.HasPrefix(level, "read "),
	}
	if isText && names == "" {
		s.standbyNames.CompareAndSwap(namesUnknown, namesAbsent)
	} else {
		s.standbyNames.Store(namesSeen)
	}
	s.shared.failover.lastServer.Store(int64(state.server))
	s.expectsStandby.Store(state.hasStandby)
	return state
}

// freshState is how long the opening's answer about standbys is good for the commit. The server takes a new standby into use in each
// of its processes separately, so it promises nothing either for the commits of that moment.
const freshState = 10 * time.Millisecond

// hasJustSeenNoStandby reports whether a body's commit need not ask for the state again. If the server names any standby, the body
// could have changed synchronous_commit.
func (t *Tx) hasJustSeenNoStandby() bool {
	return t.snapshot.server != 0 && t.store.standbyNames.Load() == namesAbsent && time.Since(t.snapshot.askedAt) < freshState
}

// renewState asks for an ageing state again, in the statement that changes the planner's settings for st. So the commit
// that soon follows needs no statement for it.
func (t *transaction) renewState(st *pgsql.Statement) {
	_, isBuffered := t.s.(*bufferedSession)
	now := time.Now()
	if !isBuffered || st.Planning == pgsql.AnyPlan || t.snapshot.server == 0 || now.Sub(t.snapshot.askedAt) < freshState/2 {
		return
	}
	t.queued = append(t.queued, t.store.ask(onlyState, func(row []any) {
		t.snapshot.sessionState, t.snapshot.askedAt = t.store.noteState(row), now
	}))
}
