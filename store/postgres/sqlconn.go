package postgres

import (
	"context"
	"database/sql"
	sqldriver "database/sql/driver"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/postgres/internal/pgsql"
	"github.com/jackc/pgx/v5"
)

// A sqlConn is a connection of a driver other than pgx, with a transaction. database/sql shows nothing of
// its state, so it asks the server.
type sqlConn struct {
	store *Store
	plain sqlSession // sends statements without checking that the transaction is open
	fuse  *fuse      // never armed: inspect blows it

	status        byte
	hasOpenRows   bool
	hasDisconnect bool
}

// The mark is a setting that ends with the transaction. Neither statement takes a snapshot, so a body can
// still begin with SET TRANSACTION.
const (
	setMark  = "SET LOCAL countersign.transaction = 'open'"
	showMark = "SHOW countersign.transaction"
)

// attemptOnAnyDriver is [SQLStore.attempt] with nothing but database/sql.
func (d SQLStore) attemptOnAnyDriver(ctx context.Context, pooled *sql.Conn, runs *retryState, body func(context.Context, *SQLTx) error) (repeat bool, err error) {
	s := d.store
	level, err := d.checkSession(ctx, pooled)
	if _, isReadOnly := errors.AsType[*store.ReadOnlyError](err); isReadOnly {
		discard(pooled) // a new connection may lead to the primary
		return true, err
	}
	if err != nil {
		return isConnectionLost(err), err
	}
	tx, err := beginSQL(ctx, pooled, level)
	if err != nil {
		return isConnectionLost(err), err
	}
	t, _ := s.newBody(nil, runs)
	conn := &sqlConn{store: s, plain: sqlSession{tx: tx.Tx, keepsNoPlans: keepsNoPlans(d.db)}, fuse: &t.body.fuse}
	defer func() {
		tx.end()
		if conn.hasOpenRows || conn.status == 'I' { // some drivers take the rest of open rows for the next answer
			discard(pooled)
		}
	}()
	t.s = conn.plain
	if repeat, err := d.setUp(ctx, t); err != nil {
		return repeat, err
	}
	t.s = conn
	t.body.abortSession = func() { t.abortOnAnyDriver(pooled, tx) }
	return s.runBody(ctx, conn, t, bodySteps{
		body: func(ctx context.Context) error {
			defer t.end()
			err := t.sealAfter(ctx, body(ctx, &SQLTx{Tx: t, SQL: tx.Tx}))
			t.end()
			found := conn.inspect(ctx) // runBody asks for what it has noted
			if err == nil && isBadConn(found) {
				conn.hasOpenRows = tx.rollback() // pgx calls a busy connection bad, too, but can still roll back
			}
			return err
		},
		commit: func(release *pgsql.Statement) error {
			late, done := withGracePeriod(ctx)
			defer done()
			err := conn.commit(late, release, tx)
			if err == nil {
				s.notify(t.notifications)
			}
			return err
		},
		rollback: tx.rollback,
	})
}

// setUp runs what follows a body's BEGIN, and sets the mark.
func (d SQLStore) setUp(ctx context.Context, t *Tx) (repeat bool, err error) {
	asking, cancel := d.store.withAnswerLimit(ctx)
	defer cancel()
	statements := t.setUp()
	for _, st := range statements {
		if st.Text == t.body.guard.set {
			st.Text += "; " + setMark // statements without parameters can share a round trip
		}
	}
	err = t.s.run(asking, statements...)
	if err == nil {
		return false, nil
	}
	err = d.store.readError(ctx, lostConnection(err), time.Now())
	if isConflict(err) && t.snapshot.hasSnapshot {
		t.body.conflicts++
	}
	return isConnectionLost(err) || isConflict(err), err
}

// discard closes a connection, so that it does not go back to its pool.
func discard(pooled *sql.Conn) { _ = pooled.Raw(func(any) error { return sqldriver.ErrBadConn }) }

// checkSession asks for what pgx knows of its connections. It returns the level for the body, as [Store.bodyLevel] does.
func (d SQLStore) checkSession(ctx context.Context, pooled *sql.Conn) (pgx.TxIsoLevel, error) {
	const query = `SELECT pg_catalog.current_setting('default_transaction_isolation'),
pg_catalog.current_setting('transaction_read_only'), pg_catalog.current_setting('client_encoding')`
	asking, cancel := d.store.withAnswerLimit(ctx)
	defer cancel()
	var level, readOnly, encoding string
	err := pooled.QueryRowContext(asking, query).Scan(&level, &readOnly, &encoding)
	switch wanted := d.store.options.Isolation; {
	case err != nil && serverError(err) == nil && !isConnectionError(err):
		return "", &countersign.MalformedError{Field: "database handle", Reason: "does not lead to Postgres: " + err.Error()}
	case err != nil:
		return "", d.store.readError(ctx, lostConnection(err), time.Now())
	case readOnly == "on": // lib/pq begins with READ WRITE, and so would write to a former primary
		return "", &store.ReadOnlyError{Err: errors.New("postgres: the connection's server takes no writes")}
	case encoding != "UTF8":
		return "", &store.UnusableError{Reason: fmt.Sprintf("the connection's client_encoding is %q; ids are compared byte by byte, so it must be UTF8", encoding)}
	case wanted == pgx.Serializable, wanted == pgx.RepeatableRead && level != string(pgx.Serializable):
		return wanted, nil
	}
	return "", nil
}

// inspect returns nil if the body's transaction is open and usable. Otherwise it notes why not.
func (c *sqlConn) inspect(ctx context.Context) error {
	ctx, cancel := c.store.withAnswerLimit(ctx)
	defer cancel()
	mark := &pgsql.Statement{Text: showMark, Types: []driver.Type{driver.Text}}
	err := c.plain.run(ctx, mark)
	e := serverError(err)
	switch {
	case err == nil && len(mark.Row) == 1 && mark.Row[0] == "open":
		c.status = 'T'
	case err == nil, errors.Is(err, sql.ErrTxDone), e != nil && e.Code == undefinedObject: // a pooler's next session has no mark
		c.status = 'I'
		c.fuse.blown.Store(true)
		return errEndedByBody
	case e != nil && e.Code == failedTransaction:
		c.status = 'E'
	case e != nil, isConnectionError(err):
		c.hasDisconnect = true
	default:
		c.hasOpenRows = true
	}
	return err
}

const undefinedObject = "42704"

// run implements [session]. If the body has sent ROLLBACK, the statements would commit on their own.
func (c *sqlConn) run(ctx context.Context, statements ...*pgsql.Statement) error {
	if len(statements) == 0 {
		return nil
	}
	if !strings.HasPrefix(statements[0].Text, rollbackToSavepoint) { // that is for a failed transaction, and fails outside of one
		if err := c.inspect(ctx); err != nil {
			return err
		}
	}
	ctx, cancel := c.store.withAnswerLimit(ctx)
	defer cancel()
	return c.plain.run(ctx, statements...)
}

// commit can't see whether the server's wait for the standby was cancelled, so it confirms that afterwards.
func (c *sqlConn) commit(ctx context.Context, release *pgsql.Statement, tx *sqlTransaction) error {
	var state sessionState
	if err := c.plain.run(ctx, release, c.store.askState(&state)); err != nil {
		return lostConnection(err)
	}
	if err := tx.commit(ctx); err != nil {
		return err
	}
	if err := c.confirm(ctx, state); err != nil {
		return unconfirmed(err.Error())
	}
	return nil
}

func (c *sqlConn) txStatus() byte { return c.status }

func (c *sqlConn) isBusy() bool { return c.hasOpenRows }

func (c *sqlConn) isClosed() bool { return c.hasDisconnect }

// watch does nothing: database/sql can't break a connection that waits.
func (*sqlConn) watch(func() serverID) func() bool { return func() bool { return false } }

// closeIfDemoted leaves that to the next call of checkSession.
func (*sqlConn) closeIfDemoted(context.Context, error) bool { return false }

func (c *sqlConn) confirm(_ context.Context, state sessionState) error {
	return c.store.confirmOnSideConn(state)
}

// A sqlTransaction has a context of its own. database/sql rolls back when that ends, which must not happen
// while the commit is under way.
type sqlTransaction struct {
	*sql.Tx
	cancel context.CancelFunc
}

var sqlLevels = map[pgx.TxIsoLevel]sql.IsolationLevel{
	"":                 sql.LevelDefault,
	pgx.RepeatableRead: sql.LevelRepeatableRead,
	pgx.Serializable:   sql.LevelSerializable,
}

func beginSQL(ctx context.Context, pooled *sql.Conn, level pgx.TxIsoLevel) (*sqlTransaction, error) {
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer time.AfterFunc(answerTimeout, cancel).Stop()
	tx, err := pooled.BeginTx(ctx, &sql.TxOptions{Isolation: sqlLevels[level]})
	if err != nil {
		cancel()
		return nil, wrap(lostConnection(err), 0)
	}
	return &sqlTransaction{Tx: tx, cancel: cancel}, nil
}

func (tx *sqlTransaction) commit(ctx context.Context) error {
	defer context.AfterFunc(ctx, tx.cancel)()
	err := tx.Commit()
	switch {
	case err == nil:
		return nil
	case errors.Is(err, sql.ErrTxDone):
		return errEndedByBody
	case isCommitOfFailedTx(err):
		return errRolledBack
	case surelyNotCommitted(err):
		return lostConnection(err)
	}
	return &unknownError{err}
}

func (tx *sqlTransaction) rollback() (isUsable bool) {
	defer time.AfterFunc(rollbackTimeout, tx.cancel).Stop()
	err := tx.Rollback()
	return err == nil || errors.Is(err, sql.ErrTxDone)
}

// end rolls back unless the transaction is committed.
func (tx *sqlTransaction) end() (isUsable bool) {
	defer tx.cancel()
	return tx.rollback()
}
