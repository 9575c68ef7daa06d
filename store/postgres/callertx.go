package postgres

import (
	"context"
	"database/sql"
	"errors"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/postgres/internal/pgsql"
	"github.com/jackc/pgx/v5"
)

// # A transaction that the caller has begun
//
// [Store.Tx] and [Store.TxSQL] run requests in a transaction that the caller begins and commits. The library can't
// repeat such a transaction, or add anything to its COMMIT. So each write is sent at once, inside a savepoint, and
// [Tx.Committed] does what must follow the commit.

// Tx lets requests join a transaction that you have begun on the store's database. They
// commit together with your own statements, or not at all. After your Commit has returned
// nil, call [Tx.Committed]. Until then, AckSafe of the results is false. [Store.InTx] does
// all this for you. If tx is nil or the store is closed, the first request gets the error.
func (s *Store) Tx(tx pgx.Tx) *Tx {
	t := s.join(isNil(tx))
	if t.broken == nil {
		t.PGX, t.s, t.conn = tx, pgxSession{tx}, tx.Conn()
	}
	return t
}

// TxSQL is [Store.Tx] for users of database/sql, with any driver. Each statement is a round trip there.
func (s *Store) TxSQL(tx *sql.Tx) *Tx {
	t := s.join(tx == nil)
	if t.broken == nil {
		t.s = &callersSession{sqlSession: sqlSession{tx: tx, witness: &pgxWitness{}}}
	}
	return t
}

// isNil reports whether tx is nil, or a nil pointer of one of pgx's types.
func isNil(tx pgx.Tx) bool {
	v := reflect.ValueOf(tx)
	return tx == nil || (v.Kind() == reflect.Pointer && v.IsNil())
}

// join returns a Tx for a caller's own transaction. Its requests all fail if the store is closed, or if none says that
// the caller has passed nil.
func (s *Store) join(none bool) *Tx {
	t := s.newTx(countersign.CallersSettlement())
	switch {
	case s == nil || s.texts == nil || s.calls.Closed():
		t.broken = store.ErrClosed
	case none:
		t.broken = &countersign.MalformedError{Field: "transaction", Reason: "is nil"}
	}
	return t
}

// withSavepoint runs one request inside a savepoint of the caller's transaction, so that the transaction can go on if
// the request fails.
func (t *Tx) withSavepoint(ctx context.Context, x *transaction, body func(context.Context, driver.Tx) error) error {
	started := time.Now()
	savepoint := &pgsql.Statement{Text: "SAVEPOINT countersign_request"}
	x.queued = []*pgsql.Statement{savepoint, t.askCallersState()}
	err := body(ctx, x)
	switch {
	case x.failed != nil:
		return t.undoFrom(ctx, savepoint, x.failed, started)
	case !x.sent && (err != nil || !x.wrote):
		return err
	case err != nil:
		x.queued = nil
		if x.wrote { // a read may have taken the writes along
			x.queued = []*pgsql.Statement{{Text: "ROLLBACK TO SAVEPOINT countersign_request"}}
		}
	default:
		t.queueNotifications(x)
	}
	// From here on the end of the caller's context must not break the transaction, which is
	// the caller's.
	late, cancel := withGracePeriod(ctx)
	defer cancel()
	if !x.sent && x.run(late) != nil { // the state must be known while the savepoint exists
		return t.undoFrom(ctx, savepoint, x.failed, started)
	}
	if t.wasEnded {
		_ = t.undo(ctx, errEndedByCaller, started)
		return store.ErrTxDone
	}
	if !x.skipsLocked {
		t.queueWAL(x)
	}
	if e := x.run(late, &pgsql.Statement{Text: "RELEASE SAVEPOINT countersign_request"}); e != nil {
		return t.undo(ctx, e, started)
	}
	return err
}

var callersState = newStateQuery(", (pg_catalog.date_part('epoch', pg_catalog.now()) * 1000000)::bigint", driver.Integer)

// askCallersState returns the statement that fills in the state of a caller's transaction. It notices if
// that is no longer the transaction of the earlier requests.
func (t *Tx) askCallersState() *pgsql.Statement {
	before := t.snapshot.transaction
	return t.store.ask(callersState, func(row []any) {
		t.snapshot.sessionState = t.store.recordState(row)
		t.snapshot.transaction = row[stateColumns].(int64)
		t.wasEnded = before != 0 && before != t.snapshot.transaction
	})
}

// queueWAL makes the commit of a caller's transaction wait for the standby, also if it only finds duplicates.
func (t *Tx) queueWAL(x *transaction) {
	if t.snapshot.hasStandby && !t.hasWAL {
		x.queued = append(x.queued, &pgsql.Statement{Text: string(writeWAL)})
		t.hasWAL = true
	}
}

// notifyLock is the advisory lock that lets only one caller's transaction at a time include a NOTIFY. All schemas share
// it, as they share the server's own lock for such commits. Step 17 of the schema uses the next number for the inserts
// into new_jobs.
const notifyLock = 0x636f756e74657230 // "counter0"

// queueNotifications adds a request's notifications to a caller's transaction, if that gets [notifyLock]. The server
// commits transactions with a NOTIFY one at a time, each with its own wait for the disk. So the others leave their
// notifications to [Tx.Committed]. If nobody calls that, the next poll finds their work.
func (t *Tx) queueNotifications(x *transaction) {
	for _, text := range x.notifications {
		x.queued = append(x.queued, &pgsql.Statement{
			Text:  "SELECT CASE WHEN pg_catalog.pg_try_advisory_xact_lock($1::bigint) THEN pg_catalog.pg_notify($2::text, $3::text)::text END",
			Args:  []any{int64(notifyLock), channel(t.store.options.Schema), text},
			Types: []driver.Type{driver.Text},
			OnRow: func(row []any) {
				if row[0] == nil && !slices.Contains(t.notifications, text) {
					t.notifications = append(t.notifications, text)
				}
			},
		})
	}
}

// undoFrom is [Tx.undo] for a request whose savepoint may have been refused. Then nothing was done, and the caller can
// go on: by closing its open rows, or by going back to a savepoint of its own if its transaction had failed before.
func (t *Tx) undoFrom(ctx context.Context, savepoint *pgsql.Statement, err error, started time.Time) error {
	isRefused := errors.Is(err, errBlockedByOpenRows) || (serverError(err) != nil && !isOutside(err))
	if isRefused && !savepoint.Done {
		return txError(ctx, err, started)
	}
	return t.undo(ctx, err, started)
}

// undo rolls a failed request back to its savepoint, and returns the request's error.
func (t *Tx) undo(ctx context.Context, err error, started time.Time) error {
	if isOutside(err) {
		t.wasEnded = true
		return store.ErrTxDone
	}
	t.hasWAL = false // that statement may not have run
	err = txError(ctx, err, started)
	if errors.Is(err, store.ErrTxDone) {
		t.done = true
		return err
	}
	ctx, cancel := withGracePeriod(ctx)
	defer cancel()
	for _, text := range []string{"ROLLBACK TO SAVEPOINT countersign_request", "RELEASE SAVEPOINT countersign_request"} {
		// One after the other: a transaction that failed takes the first only.
		if t.s.run(ctx, &pgsql.Statement{Text: text}) != nil {
			t.broken = err
			if _, ended := errors.AsType[*store.NotTakenError](err); ended {
				// That context was this request's: the others' may go on.
				t.broken = &store.UnavailableError{Reason: connectionLost, Err: errEndedWithin}
			}
			break
		}
	}
	return err
}

// isOutside reports whether the server has refused a savepoint because no transaction is open.
func isOutside(err error) bool {
	e := serverError(err)
	return e != nil && e.Code == noTransaction
}

var errEndedByCaller = errors.New("postgres: the caller has ended the transaction and begun another")

var errEndedWithin = errors.New("postgres: the context of a request ended while the transaction carried it out")

// Committed tells the library that your Commit has returned nil. Call it only then. From now
// on AckSafe of the results is true, and the Tx can't be used any more. It also wakes the workers
// of other processes, which may otherwise find your jobs only at their next poll.
//
// With a synchronous standby, Commit also returns nil if its wait for the standby was cancelled. So
// Committed waits for the standby, for about [Options.BusyTimeout] at most. Without its confirmation
// the outcome is unknown, and AckSafe stays false. Inside [Store.InTx], Committed does nothing.
func (t *Tx) Committed() {
	if t.txState == nil || t.body != nil {
		return
	}
	t.end()
	t.sendNotifications()
	if t.committed != nil && !t.wasEnded && t.isCommitted() && t.store.confirmOnSideConn(t.snapshot.sessionState) == nil {
		t.committed()
	}
}

// sendNotifications sends the notifications that a caller's transaction could not include: see [Tx.queueNotifications].
func (t *Tx) sendNotifications() {
	t.mu.Lock()
	notifications := t.notifications
	t.notifications = nil
	t.mu.Unlock()
	if len(notifications) > 0 { // the store can be nil
		t.store.notify(notifications)
	}
}

// A callersSession is the session of a caller's transaction. The server answers the COMMIT of a failed transaction with
// a rollback, and no error. pgx reports that, but other drivers, such as bun's, return nil. So on those the session
// finds out the id of its transaction, and the server can be asked for the outcome.
type callersSession struct {
	sqlSession
	id int64 // 0 on pgx, and until a request has written
}

// run implements [session]. Each request that writes ends with the release of its savepoint.
func (s *callersSession) run(ctx context.Context, statements ...*pgsql.Statement) error {
	last := len(statements) - 1
	if s.witness.conn != nil || s.id != 0 || last < 0 || !strings.HasPrefix(statements[last].Text, "RELEASE SAVEPOINT ") {
		return s.sqlSession.run(ctx, statements...)
	}
	ask := &pgsql.Statement{Text: "SELECT pg_catalog.txid_current_if_assigned()", Types: []driver.Type{driver.Integer}}
	ask.OnRow = func(row []any) { s.id, _ = row[0].(int64) }
	return s.sqlSession.run(ctx, slices.Insert(slices.Clone(statements), last, ask)...)
}

// isCommitted reports whether a caller's transaction is committed, given that its Commit has returned nil.
func (t *Tx) isCommitted() bool {
	s, ok := t.s.(*callersSession)
	if !ok || s.id == 0 {
		return true
	}
	ctx, cancel := context.WithTimeout(context.Background(), answerTimeout)
	defer cancel()
	conn, err := t.store.shared.confirming.Acquire(ctx)
	if err != nil {
		return false
	}
	defer conn.Release()
	var status string
	err = conn.QueryRow(ctx, "SELECT pg_catalog.txid_status($1::bigint)", s.id).Scan(&status)
	return err == nil && status == "committed"
}
