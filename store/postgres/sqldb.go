package postgres

import (
	"context"
	"database/sql"
	"errors"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/store"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/stdlib"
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
}

// OnSQL is for applications that use Postgres through database/sql. Its InTx, and so
// package once, gives the body a *sql.Tx of your db. The db must use pgx's driver (package
// github.com/jackc/pgx/v5/stdlib) and lead to the database of the store.
func (s *Store) OnSQL(db *sql.DB) SQLStore { return SQLStore{s, db} }

// InTx is [Store.InTx] with a transaction of database/sql. Each statement is a round trip.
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
	return d.store.repeatBody(ctx, func(runs *bodyRuns) (bool, error) { return d.attempt(ctx, runs, body) })
}

// attempt is [Store.attempt] on a connection of the caller's handle.
func (d SQLStore) attempt(ctx context.Context, runs *bodyRuns, body func(ctx context.Context, tx *SQLTx) error) (repeat bool, err error) {
	s := d.store
	pooled, conn, err := d.acquirePrimary(ctx)
	if err != nil {
		return lost(err), err
	}
	defer func() { _ = pooled.Close() }()
	level, err := s.bodyLevel(ctx, conn)
	if err != nil {
		err = s.readError(ctx, lostConnection(err), time.Now())
		return lost(err), err
	}
	// database/sql rolls back when the transaction's context ends. That must not happen
	// while the commit is under way.
	txCtx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	hangs := time.AfterFunc(answerTimeout, cancel)
	tx, err := pooled.BeginTx(txCtx, &sql.TxOptions{Isolation: sqlLevels[level]})
	hangs.Stop()
	if err != nil {
		err = wrap(lostConnection(err), 0)
		return lost(err), err
	}
	rollback := func() bool {
		defer time.AfterFunc(rollbackTimeout, cancel).Stop()
		err := tx.Rollback()
		return err == nil || errors.Is(err, sql.ErrTxDone)
	}
	defer rollback() // if it is not committed
	t, begin := s.newBody(conn, runs)
	t.s = begin.session // the body's statements do not pass through this package, so nothing can wait for them
	if err := t.s.run(ctx, t.setUp()...); err != nil {
		err = s.readError(ctx, lostConnection(err), time.Now())
		if again(err) && t.snapshot.hasSnapshot {
			runs.losses++
		}
		return lost(err) || again(err), err
	}
	t.body.fuse.arm(conn)
	return s.runBody(ctx, conn, t, bodySteps{
		body: func(ctx context.Context) error {
			defer func() {
				t.end()
				_ = pooled.Raw(func(any) error { // database/sql may be closing rows in the background
					t.body.fuse.disarm(conn)
					return nil
				})
			}()
			return body(ctx, &SQLTx{t, tx})
		},
		commit: func(release *statement) error {
			late, done := patient(ctx)
			defer done()
			err := d.commit(late, conn, release, t.neededWAL(), func() error {
				defer context.AfterFunc(late, cancel)()
				return tx.Commit()
			})
			if err == nil {
				s.tell(t.told)
			}
			return err
		},
		rollback: rollback,
	})
}

var sqlLevels = map[pgx.TxIsoLevel]sql.IsolationLevel{
	"":                 sql.LevelDefault,
	pgx.RepeatableRead: sql.LevelRepeatableRead,
	pgx.Serializable:   sql.LevelSerializable,
}

// commit is [Store.commit] for a transaction that database/sql must end itself, with commitSQL.
func (d SQLStore) commit(ctx context.Context, conn *pgx.Conn, release *statement, wal walWrite, commitSQL func() error) error {
	var state sessionState
	if err := (pgxSession{conn}).run(ctx, release, d.store.askState(&state)); err != nil {
		return lostConnection(err)
	}
	if state.hasStandby {
		// The chain leaves an empty transaction for database/sql.
		_, err := d.store.commitOnStandby(ctx, conn, state.server, string(wal)+"; COMMIT AND CHAIN")
		if err == nil {
			_ = commitSQL()
		}
		return err
	}
	err := commitSQL()
	switch {
	case err == nil:
		return nil
	case errors.Is(err, sql.ErrTxDone):
		return errEndedByBody
	case errors.Is(err, pgx.ErrTxCommitRollback):
		return errRolledBack
	case surelyNotCommitted(err):
		return lostConnection(err)
	}
	return &unknownError{err}
}

// acquirePrimary is [Store.acquirePrimary] for a handle, which can't be reset. It closes read-only
// connections until it gets a new one. If that is read-only, too, it is kept for a moment.
func (d SQLStore) acquirePrimary(ctx context.Context) (*sql.Conn, *pgx.Conn, error) {
	const key = "countersign/kept"
	for left := d.db.Stats().Idle + 1; ; left-- {
		pooled, conn, err := d.acquire(ctx)
		if err != nil || !d.store.isStillReadOnly(ctx, conn) {
			return pooled, conn, err
		}
		data := conn.PgConn().CustomData()
		if left == 0 {
			data[key] = time.Now()
		}
		if kept, _ := data[key].(time.Time); left == 0 || time.Since(kept) < resetPause {
			return pooled, conn, nil
		}
		_ = conn.Close(ctx)
		_ = pooled.Close()
	}
}

// acquire takes a connection out of the caller's pool. It does not wait for ever.
func (d SQLStore) acquire(ctx context.Context) (*sql.Conn, *pgx.Conn, error) {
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
		return nil, nil, &store.NotTakenError{Err: countersign.ContextError(ctx)}
	case errors.Is(err, context.DeadlineExceeded):
		return nil, nil, &store.BusyError{Waited: time.Since(started), Err: err}
	default:
		return nil, nil, wrap(hideSetting(err), time.Since(started))
	}
	var conn *pgx.Conn
	err = pooled.Raw(func(c any) error {
		own, ok := c.(*stdlib.Conn)
		if !ok {
			return &countersign.MalformedError{Field: "database handle", Reason: "does not use pgx's driver, package github.com/jackc/pgx/v5/stdlib"}
		}
		conn = own.Conn()
		return checkEncoding(conn)
	})
	if err != nil {
		return nil, nil, errors.Join(err, pooled.Close())
	}
	return pooled, conn, nil
}
