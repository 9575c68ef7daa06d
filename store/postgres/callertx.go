package postgres

import (
	"context"
	"database/sql"
	"errors"
	"reflect"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/internal/deferred"
	"github.com/countersign/countersign/store/postgres/internal/pgsql"
	"github.com/jackc/pgx/v5"
)

// # A transaction that the caller has begun
//
// [Store.Tx] and [Store.TxSQL] run requests in a transaction that the caller begins and commits. The library can't
// repeat such a transaction, or add anything to its COMMIT. So each write is sent at once, inside a savepoint, and
// [Tx.Committed] does what must follow the commit.
//
// A request usually takes two round trips: one for the savepoint and its reads, and one for its writes and the release.
// A tried insert needs no read, so it can take one: see [callersRequest.Try].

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

// TxSQL is [Store.Tx] for users of database/sql, with any driver. On a handle from [OpenDB] or [Connector], it takes
// as few round trips as with pgx. On any other handle, each statement is a round trip.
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
	request := &callersRequest{transaction: x, tx: t}
	request.queueSavepoint()
	err := body(ctx, request)
	savepoint := request.savepoint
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
	if e := x.run(late, &pgsql.Statement{Text: releaseRequestSavepoint}); e != nil {
		return t.undo(ctx, e, started)
	}
	return err
}

const (
	setRequestSavepoint     = "SAVEPOINT countersign_request"
	releaseRequestSavepoint = "RELEASE " + setRequestSavepoint
)

// A callersRequest is the [driver.Tx] of one request in a caller's transaction.
type callersRequest struct {
	*transaction
	tx        *Tx
	savepoint *pgsql.Statement // sets the request's current savepoint
}

var _ deferred.Comparer = (*callersRequest)(nil)

// queueSavepoint makes the request's next round trip begin with a new savepoint.
func (r *callersRequest) queueSavepoint() {
	r.savepoint = &pgsql.Statement{Text: setRequestSavepoint}
	r.queued = []*pgsql.Statement{r.savepoint, r.tx.askCallersState()}
	r.sent = false
}

// CanTry implements [deferred.Trier]. Any isolation level will do, because the insert's checks see the snapshot that a
// read would see. For the clock, see [transaction.canSkipRead].
func (r *callersRequest) CanTry() bool { return r.store.options.Clock == nil }

// Try implements [deferred.Trier]. If nothing could make the request undo its insert, one round trip has all of it: the
// savepoint, the insert with its notification, and the release. If the request goes on, it gets a new savepoint.
//
// An insert must be undone if the caller has ended the transaction of the Tx's earlier requests, and begun another. So
// a later request keeps its savepoint until it has seen the transaction's state.
func (r *callersRequest) Try(ctx context.Context, insert deferred.Insert) (isInserted bool, _ error) {
	ctx, cancel := withGracePeriod(ctx) // as for any write
	defer cancel()
	isSameTransaction := r.snapshot.transaction == 0 || r.sent && !r.tx.wasEnded
	isFinal := isSameTransaction && !r.wrote
	var notify []any
	if isFinal && insert.Notice != "" && !r.store.options.PollOnly {
		notify = r.tx.notifyArguments(insert.Notice)
	}
	st := r.store.texts.TriedInsert(insert, notify...)
	st.OnRow = func([]any) { isInserted = true }
	statements := []*pgsql.Statement{st}
	if isFinal {
		statements = append(statements, &pgsql.Statement{Text: releaseRequestSavepoint})
	}
	if err := r.run(ctx, statements...); err != nil {
		return false, err
	}
	if isFinal {
		r.queueSavepoint()
	} else {
		r.wrote = r.wrote || isInserted
	}
	if !isInserted {
		return false, nil
	}
	for _, w := range insert.Rows {
		r.snapshot.markChanged(w.Table, false)
	}
	if notify != nil {
		r.tx.keepIfUnsent(insert.Notice, st.Row[1])
	}
	return true, nil
}

var callersState = newStateQuery(", (pg_catalog.date_part('epoch', pg_catalog.now()) * 1000000)::bigint", driver.Integer)

// askCallersState returns the statement that fills in the state of a caller's transaction. It notices if
// that is no longer the transaction of the earlier requests.
func (t *Tx) askCallersState() *pgsql.Statement {
	before := t.snapshot.transaction
	return t.store.ask(callersState, func(row []any) {
		t.snapshot.sessionState = t.store.recordState(row)
		t.snapshot.transaction = row[stateColumns].(int64)
		t.store.hasSeenCallersTx.Store(true)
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
			Text:  tryNotify,
			Args:  t.notifyArguments(text),
			Types: []driver.Type{driver.Text},
			OnRow: func(row []any) { t.keepIfUnsent(text, row[0]) },
		})
	}
}

var tryNotify = "SELECT " + pgsql.TryNotify(1)

// notifyArguments returns the arguments with which [pgsql.TryNotify] sends text.
func (t *Tx) notifyArguments(text string) []any {
	return []any{int64(notifyLock), channel(t.store.options.Schema), text}
}

// keepIfUnsent leaves a notification to [Tx.Committed] if result, that of [pgsql.TryNotify], says that it was not sent.
func (t *Tx) keepIfUnsent(text string, result any) {
	if result == nil && !slices.Contains(t.notifications, text) {
		t.notifications = append(t.notifications, text)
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
	for _, text := range []string{"ROLLBACK TO SAVEPOINT countersign_request", releaseRequestSavepoint} {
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
