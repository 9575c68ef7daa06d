package postgres

import (
	"context"
	"database/sql"
	"errors"
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/postgres/internal/pgsql"
	"github.com/jackc/pgx/v5"
)

// A Tx carries out requests in one transaction. AckSafe of their results is false until the
// transaction has committed. It is safe for concurrent use.
//
// Each write has its own savepoint. So you can continue after a request was refused, or after
// the server has refused a statement of the library. After a lost connection, every later
// request gets an error.
//
// A write locks its owner's row until the transaction ends. If your transaction writes to
// several owners, write to them in the order of their ids. Otherwise two transactions can wait
// for each other, and one gets a [*store.BusyError]. At REPEATABLE READ or SERIALIZABLE, that
// error can also mean that another transaction has changed the owner since yours began. Repeat
// the whole transaction then.
//
// Reads lock nothing. What they return may have changed when you write.
//
// It also has the methods of [store.Backend] and some more, which go doc does not show here.
// The documentation of package [store] lists them under "Methods".
type Tx struct {
	// PGX is the database's own transaction, for statements of yours. Inside
	// [Store.InTx] its Commit and Rollback do nothing and return an error. Package
	// idempotency rolls back if a Rollback is followed by a status of 400 or more.
	PGX pgx.Tx

	engine.Tx
	*txState // nil in the zero Tx
}

// A txState is the part of a [Tx] that changes. It is behind a pointer because [Tx.Record] copies the Tx: like the method
// that it forwards to, it must stay in the method set of the value.
type txState struct {
	committed func() // makes AckSafe of the results true; called only when the commit is certain
	store     *Store
	s         session   // a *bufferedSession holds writes back only while this package sees the body's statements
	conn      *pgx.Conn // of a caller's transaction of pgx; otherwise nil
	body      *bodyRun  // nil if the transaction is the caller's

	driverLock *driverLock // if requests use a connection of database/sql directly; otherwise nil

	mu     sync.Mutex // is held during a whole request, so that the statements of two requests don't mix
	done   bool       // the body has returned or the transaction has ended; requests get store.ErrTxDone from now on
	broken error      // what every later request gets; a body's transaction with one is never committed
	told   []string   // the notices to send after the commit

	snapshot snapshot
	isUsed   bool // a request has read or written, so what the caller was told may need the standby's confirmation
	hasWAL   bool // of a caller's transaction: its commit waits for the standby
	wasEnded bool // a caller's transaction was ended by SQL text, so its Commit proves nothing
}

var (
	_ store.Backend = (*Tx)(nil)
	_ once.Tx       = (*Tx)(nil)
)

// Record records a job in this transaction, so that a worker runs it only if the transaction commits. trigger is the job kind,
// and payload is encoded as JSON. Recording the same trigger and id again changes nothing, even after that job has ended. If
// the payload differs, the error is an [*github.com/countersign/countersign/occurrence.IDConflictError].
//
// The job is in the default queue. For a typed payload, a delay or another queue, pass this transaction to
// [github.com/countersign/countersign/occurrence.Job.Record] instead.
func (t Tx) Record(ctx context.Context, trigger, id string, payload any) error {
	return t.Tx.Record(ctx, trigger, id, payload)
}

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

// isNil also sees a nil pointer of one of pgx's types.
func isNil(tx pgx.Tx) bool {
	v := reflect.ValueOf(tx)
	return tx == nil || (v.Kind() == reflect.Pointer && v.IsNil())
}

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

func (s *Store) newTx(settled *countersign.Settlement) *Tx {
	t := &Tx{txState: &txState{store: s}}
	var of engine.Store
	if s != nil {
		of = s.Store
	}
	t.Tx, t.committed = engine.Join(of, joined{t}, settled)
	return t
}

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
	t.tellOthers()
	if t.committed != nil && !t.wasEnded && t.isCommitted() && t.store.confirmBeside(t.snapshot.sessionState) == nil {
		t.committed()
	}
}

// tellOthers sends the notices that a caller's transaction has left out.
func (t *Tx) tellOthers() {
	t.mu.Lock()
	told := t.told
	t.told = nil
	t.mu.Unlock()
	if len(told) > 0 { // the store can be nil
		t.store.tell(told)
	}
}

// neededWAL returns what makes a body's commit confirm the results of its requests.
func (t *Tx) neededWAL() walWrite {
	switch {
	case len(t.snapshot.changes) > 0:
		return completeWAL
	case t.isUsed:
		return writeWAL // a transaction id is no proof of WAL: a temporary table takes one, too
	}
	return noWAL
}

var callersState = newStateQuery(", (pg_catalog.date_part('epoch', pg_catalog.now()) * 1000000)::bigint", driver.Integer)

// askCallersState returns the statement that fills in the state of a caller's transaction. It notices if
// that is no longer the transaction of the earlier requests.
func (t *Tx) askCallersState() *pgsql.Statement {
	before := t.snapshot.transaction
	return t.store.ask(callersState, func(row []any) {
		t.snapshot.sessionState = t.store.noteState(row)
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

// lock takes what a request needs to use the connection.
func (t *Tx) lock() {
	if t.driverLock != nil {
		t.driverLock.Lock()
	}
	t.mu.Lock()
}

func (t *Tx) unlock() {
	t.mu.Unlock()
	if t.driverLock != nil {
		t.driverLock.Unlock()
	}
}

func (t *Tx) end() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.done = true
}

// joined is the [driver.Driver] of a transaction that is open already.
type joined struct{ t *Tx }

// Writable implements [driver.Driver].
func (j joined) Writable(ctx context.Context) error {
	j.t.mu.Lock()
	defer j.t.mu.Unlock()
	return j.t.ready(ctx)
}

// Watch implements [driver.Driver].
func (joined) Watch(context.Context, func(string)) (time.Duration, error) {
	return 0, store.ErrNestedTransaction
}

// Now implements [driver.Reader].
func (j joined) Now(ctx context.Context) (now time.Time, err error) {
	err = j.read(ctx, func(ctx context.Context, t *transaction) error {
		now, err = t.Now(ctx)
		return err
	})
	return now, err
}

// Read implements [driver.Reader].
func (j joined) Read(ctx context.Context, reads ...*driver.Read) error {
	return j.read(ctx, func(ctx context.Context, x *transaction) error {
		j.t.snapshot.noteShown(reads)
		if j.t.body != nil || !slices.ContainsFunc(reads, isDurable) {
			return x.Read(ctx, reads...)
		}
		x.queued = []*pgsql.Statement{j.t.askCallersState()}
		if err := x.Read(ctx, reads...); err != nil {
			return err
		}
		if j.t.wasEnded {
			return store.ErrTxDone
		}
		if slices.ContainsFunc(reads, foundDurable) {
			j.t.queueWAL(x)
		}
		return x.run(ctx)
	})
}

func (j joined) read(ctx context.Context, f func(context.Context, *transaction) error) error {
	t := j.t
	t.lock()
	defer t.unlock()
	if err := t.ready(ctx); err != nil {
		return err
	}
	t.isUsed = true
	err := f(ctx, &transaction{store: t.store, s: t.s, body: t.body})
	if err != nil && t.body != nil {
		return t.abort(ctx, err, time.Now())
	}
	return txError(ctx, err, time.Now())
}

// Transact implements [driver.Driver].
func (j joined) Transact(ctx context.Context, body func(context.Context, driver.Tx) error) error {
	t := j.t
	t.lock()
	defer t.unlock()
	for n := 1; ; n++ {
		if err := t.ready(ctx); err != nil {
			return err
		}
		t.isUsed = true
		x := &transaction{store: t.store, s: t.s, body: t.body, snapshot: &t.snapshot}
		if t.body != nil {
			return t.inBody(ctx, x, body)
		}
		// It may have met a row that another transaction has inserted since.
		err := t.withSavepoint(ctx, x, body)
		if _, met := errors.AsType[*driver.ExistsError](err); !met || t.broken != nil || n == attempts {
			return err
		}
	}
}

// inBody carries out a request in the transaction of [Store.InTx]. What it writes is sent
// with the next statement, or with the commit.
func (t *Tx) inBody(ctx context.Context, x *transaction, body func(context.Context, driver.Tx) error) error {
	started := time.Now()
	if t.body.guard == settingGuard && t.snapshot.server == 0 {
		x.queued = []*pgsql.Statement{t.askBodyState()}
	}
	err := body(ctx, t.body.offer(x))
	switch {
	case x.failed != nil:
		return t.abort(ctx, x.failed, started)
	case err != nil && x.wrote:
		return t.abort(ctx, err, started)
	case err != nil:
		return err // refused
	}
	t.told = append(t.told, x.told...)
	if buffer, ok := t.s.(*bufferedSession); ok && (!buffer.isEager || buffer.conn.PgConn().IsBusy()) {
		if buffer.isEager && len(x.queued) > 0 {
			t.body.fuse.hasHeldWrites.Store(true)
		}
		for _, st := range x.queued {
			st.Keep() // the caller may use its memory again
			buffer.hold(t.store.texts, st)
		}
		buffer.hasWrites = buffer.hasWrites || x.wrote
		return nil
	}
	late, cancel := patient(ctx)
	defer cancel()
	if err := x.run(late); err != nil {
		return t.abort(ctx, err, started)
	}
	return nil
}

// withSavepoint carries out a request in a transaction of the caller's. If the request
// fails, the transaction can go on.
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
		t.queueNotices(x)
	}
	// From here on the end of the caller's context must not break the transaction, which is
	// the caller's.
	late, cancel := patient(ctx)
	defer cancel()
	if !x.sent && x.run(late) != nil { // the state must be known while the savepoint exists
		return t.undoFrom(ctx, savepoint, x.failed, started)
	}
	if t.wasEnded {
		_ = t.undo(ctx, errEndedByCaller, started)
		return store.ErrTxDone
	}
	if !x.polls {
		t.queueWAL(x)
	}
	if e := x.run(late, &pgsql.Statement{Text: "RELEASE SAVEPOINT countersign_request"}); e != nil {
		return t.undo(ctx, e, started)
	}
	return err
}

// undoFrom is [Tx.undo] for a request whose savepoint may have been refused. Then nothing was done, and the caller can go on: by
// closing its open rows, or by going back to a savepoint of its own if its transaction had failed before.
func (t *Tx) undoFrom(ctx context.Context, savepoint *pgsql.Statement, err error, started time.Time) error {
	isRefused := errors.Is(err, errBesideOpenRows) || (serverError(err) != nil && !isOutside(err))
	if isRefused && !savepoint.Done {
		return txError(ctx, err, started)
	}
	return t.undo(ctx, err, started)
}

// undo takes back what a request has done before it failed, and returns its error.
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
	ctx, cancel := patient(ctx)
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

// txError says what became of a statement in a transaction that goes on.
func txError(ctx context.Context, err error, started time.Time) error {
	if err != nil && ctx.Err() != nil && !errors.Is(err, sql.ErrTxDone) && !errors.Is(err, pgx.ErrTxClosed) {
		return &store.NotTakenError{Err: countersign.ContextError(ctx)}
	}
	return wrap(err, time.Since(started))
}

func (t *Tx) ready(ctx context.Context) error {
	switch {
	case t.done, t.wasEnded:
		return store.ErrTxDone
	case t.body != nil && t.body.fuse.blown.Load():
		return errEndedByBody
	case t.broken != nil:
		return t.broken
	case t.conn != nil:
		if err := checkEncoding(t.conn); err != nil {
			return err
		}
	}
	return store.CheckContext(ctx)
}
