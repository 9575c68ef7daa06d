package postgres

import (
	"context"
	"database/sql"
	"errors"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/internal/deferred"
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

func (s *Store) newTx(settled *countersign.Settlement) *Tx {
	t := &Tx{txState: &txState{store: s}}
	var of engine.Store
	if s != nil {
		of = s.Store
	}
	t.Tx, t.committed = engine.Join(of, joined{t}, settled)
	return t
}

// Record records a job in this transaction, so that a worker runs it only if the transaction commits. trigger is the job kind,
// and payload is encoded as JSON. Recording the same trigger and id again changes nothing, even after that job has ended. If
// the payload differs, the error is an [*github.com/countersign/countersign/occurrence.IDConflictError].
//
// The job is in the default queue. For a typed payload, a delay or another queue, pass this transaction to
// [github.com/countersign/countersign/occurrence.Job.Record] instead.
func (t Tx) Record(ctx context.Context, trigger, id string, payload any) error {
	return t.Tx.Record(ctx, trigger, id, payload)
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

// offer returns the transaction as a request gets it.
func (run *bodyRun) offer(x *transaction) driver.Tx {
	if run.rerun.IsPossible() {
		return x
	}
	return finalRequest{x}
}

// A finalRequest is one of a body that could not run again.
type finalRequest struct{ *transaction }

// CanDefer implements [deferred.Tx].
func (finalRequest) CanDefer() bool { return false }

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

func (t *Tx) end() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.done = true
}

// abort marks the transaction of a body as one that can't go on.
func (t *Tx) abort(ctx context.Context, err error, started time.Time) error {
	t.body.failed = err
	t.broken = txError(ctx, err, started)
	return t.broken
}

// explain returns why a run of statements has failed, also if only a reservation has.
func (run *bodyRun) explain(err error) error {
	if run == nil {
		return err
	}
	if run.isOutOfOrder && isLockTimeout(err) {
		return errOutOfOrder
	}
	if err == nil && run.isMessageLocked {
		return errMessageLocked
	}
	return err
}

// txError says what became of a statement in a transaction that goes on.
func txError(ctx context.Context, err error, started time.Time) error {
	if err != nil && ctx.Err() != nil && !errors.Is(err, sql.ErrTxDone) && !errors.Is(err, pgx.ErrTxClosed) {
		return &store.NotTakenError{Err: countersign.ContextError(ctx)}
	}
	return wrap(err, time.Since(started))
}

// A snapshot is what the requests in a user's transaction know about it.
type snapshot struct {
	sessionState
	began   time.Time              // zero in a caller's transaction
	askedAt time.Time              // when a body has last asked for the sessionState, or earlier
	changes map[*driver.Table]bool // the tables that requests have written to; true if they have deleted there
	shown   map[*driver.Table]bool // the tables of which the user has seen the snapshot
}

// noteChange does nothing in the library's own transactions, whose snapshot is nil.
func (s *snapshot) noteChange(table *driver.Table, deletes bool) {
	if s == nil {
		return
	}
	if s.changes == nil {
		s.changes = map[*driver.Table]bool{}
	}
	s.changes[table] = s.changes[table] || deletes
}

// noteShown counts reads without look-ups, too: the engine sends one in place of a read that its cache has saved.
func (s *snapshot) noteShown(reads []*driver.Read) {
	if s.shown == nil {
		s.shown = map[*driver.Table]bool{}
	}
	for _, r := range reads {
		s.shown[r.Table] = true
	}
}

var (
	_ deferred.Tx       = (*transaction)(nil)
	_ deferred.Comparer = (*transaction)(nil)
)

// CanDefer implements [deferred.Tx]. Above READ COMMITTED, the check would read an old snapshot.
func (t *transaction) CanDefer() bool {
	return t.canSkipRead() && !t.body.isRepeated && t.snapshot.server != 0 && !t.snapshot.hasSnapshot
}

// CanTry implements [deferred.Comparer]. A body's first request does not know its isolation level yet. Its snapshot
// is new at any level, so it goes by the level of the store's last body.
func (t *transaction) CanTry() bool {
	if !t.canSkipRead() {
		return false
	}
	if t.snapshot.server == 0 {
		return t.body.opening != nil && !t.store.expectsSnapshot.Load()
	}
	return !t.snapshot.hasSnapshot
}

// canSkipRead reports whether a request of a body may insert without reading first. A clock of the user's can stand
// still, and then can't number new rows. Where a read would fail, the request must get that error in every process.
func (t *transaction) canSkipRead() bool {
	buffer, holdsWrites := t.s.(*bufferedSession)
	_, isOtherDriver := t.s.(*sqlConn) // it sends the insert at once, and still saves the read
	if (!holdsWrites && !isOtherDriver) || t.snapshot == nil || t.store.options.Clock != nil {
		return false
	}
	return isOtherDriver || !t.isBesideOpenRows() && buffer.conn.PgConn().TxStatus() != 'E'
}

// HasChanged implements [deferred.Tx].
func (t *transaction) HasChanged(table *driver.Table) bool {
	_, hasChanged := t.snapshot.changes[table]
	return hasChanged
}

// Defer implements [deferred.Tx]. It notes no change: it may insert nothing, and then the commit must still wait for a standby.
func (t *transaction) Defer(insert deferred.Insert) {
	st := t.store.texts.DeferredInsert(insert)
	if !slices.Contains(t.body.assumed, insert.Assumed) {
		t.body.assumed = append(t.body.assumed, insert.Assumed)
	}
	if insert.Unless != nil {
		st.OnRow = t.body.awaitVerdict(insert.Unless)
	}
	t.queued = append(t.queued, st)
	t.wrote = true
}

// awaitVerdict returns the function for the row of a deferred insert. If that never comes, [bodyRun.endVerdicts] ends the wait.
func (run *bodyRun) awaitVerdict(d *deferred.Duplicate) func(row []any) {
	i := len(run.verdicts)
	run.verdicts = append(run.verdicts, d)
	return func(row []any) { run.endVerdict(i, row[0] == int64(0)) }
}

func (run *bodyRun) endVerdict(i int, wasThere bool) {
	d := run.verdicts[i]
	run.verdicts[i] = nil
	if d != nil && d.Done != nil {
		d.Done(wasThere)
	}
}

func (run *bodyRun) endVerdicts() {
	for i := range run.verdicts {
		run.endVerdict(i, false)
	}
}

// Try implements [deferred.Comparer]. Like Defer, it notes no change, unless the insert replaces a lock.
func (t *transaction) Try(ctx context.Context, insert deferred.Insert) (isInserted bool, err error) {
	st := t.store.texts.TriedInsert(insert)
	st.OnRow = func([]any) { t.wrote, isInserted = true, true }
	if insert.Lock == nil {
		t.renewState(st)
		err = t.run(ctx, st)
		return isInserted, err
	}
	before, after := t.body.beforeLock(insert.Lock)
	if err = t.run(ctx, append(append(before, st), after...)...); err != nil {
		return false, err
	}
	t.body.isOutOfOrder = false
	if isInserted {
		t.body.afterLock(insert.Lock)
		for _, w := range insert.Rows {
			t.snapshot.noteChange(w.Table, false)
		}
	}
	return isInserted, nil
}

// checkDeferred sends the deferred inserts that are about to be rolled back. The body has acted on what they assumed, so its error
// or refusal counts only if that was right. Otherwise the run is broken, and is repeated. The caller holds t.mu, or the body has ended.
func (t *Tx) checkDeferred(ctx context.Context) {
	buffer, ok := t.s.(*bufferedSession)
	if !ok || t.body.isRepeated || t.broken != nil || ctx.Err() != nil || !slices.ContainsFunc(buffer.pending, pgsql.HasDeferredInsert) {
		return
	}
	if err := buffer.run(ctx); isConflict(err) {
		_ = t.abort(ctx, err, time.Now())
	}
}

func wasAssumedWrongly(err error) bool {
	e := serverError(err)
	return e != nil && strings.Contains(e.Message, pgsql.WrongAssumption)
}
