package postgres

import (
	"context"
	"errors"
	"time"

	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/internal/remote"
	"github.com/countersign/countersign/store/postgres/internal/pgsql"
	"github.com/jackc/pgx/v5"
)

// patient is the context of what must not be cut off while it is under way.
func patient(ctx context.Context) (context.Context, context.CancelFunc) {
	return remote.Patient(ctx, answerTimeout)
}

// errRolledBack says that the server answered COMMIT by ROLLBACK.
var errRolledBack = &store.UnavailableError{Reason: "not committed", Err: errors.New("postgres: the server answered COMMIT by ROLLBACK")}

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

// commitInBatch sends COMMIT with the statements, which can fill in state.
func (s *Store) commitInBatch(ctx context.Context, conn *pgx.Conn, statements []*pgsql.Statement, state *sessionState) error {
	end := &pgsql.Statement{Text: "COMMIT"}
	err := pgxSession{conn}.run(ctx, append(statements, end)...)
	if end.Tag == "COMMIT" { // whatever became of the connection after that
		return s.confirm(ctx, conn, *state) // a batch does not show whether the wait for a standby was cancelled
	}
	return failedCommit(conn, end, err)
}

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
