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

// # Requests in a user's transaction
//
// A [Tx] runs the engine's requests in a transaction that also has a user's statements. The engine reaches it through
// [joined], which runs one request at a time, each with a [transaction] of its own.
//
// In [Store.InTx], a request's reads are sent at once, and its writes are held back until the next statement or the
// commit: see [Tx.inBody]. It needs no savepoint, because any failure breaks the whole run. In a transaction that the
// caller has begun, each write has a savepoint instead: see callertx.go.
//
// A request that inserts a job would normally read first. In InTx it can skip that read in two ways:
//
//   - A deferred insert is held back like any write, and its statement checks the cached rows that it was decided on.
//     If the check fails, the body runs again, and reads first: see [transaction.Defer].
//   - A tried insert is sent at once, and reports whether it has inserted. If not, the request reads as usual. It never
//     makes the body run again: see [transaction.Try].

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

	txMark
	engine.Tx
	*txState // nil in the zero Tx
}

type txMark = engine.Unwrapped[Tx]

// A txState is the part of a [Tx] that changes. It is behind a pointer because [Tx.Record] copies the Tx: like the
// method that it forwards to, it must stay in the method set of the value.
type txState struct {
	committed func() // makes AckSafe of the results true; called only when the commit is certain
	store     *Store
	s         session   // a *bufferedSession while writes can be held back
	conn      *pgx.Conn // set only in a caller's own transaction of pgx
	body      *bodyRun  // the current run of InTx's body; nil in a caller's own transaction

	driverLock *driverLock // set only if requests use a connection of database/sql directly

	mu            sync.Mutex // held during a whole request, so that the statements of two requests don't mix
	done          bool       // the body or the transaction has ended; requests now get store.ErrTxDone
	broken        error      // the error of every later request; InTx never commits once it is set
	notifications []string   // the texts to send to other processes after the commit

	snapshot snapshot
	isUsed   bool // a request has read or written, so its result may need the standby's confirmation
	hasWAL   bool // a caller's transaction has written WAL, so its commit waits for the standby
	wasEnded bool // a caller's transaction was ended by SQL text, so its Commit proves nothing
}

var (
	_ store.Backend = (*Tx)(nil)
	_ once.Tx       = (*Tx)(nil)
)

// newTx returns a Tx that has no session yet. settled says when its results become safe to acknowledge. s may be nil.
func (s *Store) newTx(settled *countersign.Settlement) *Tx {
	t := &Tx{txState: &txState{store: s}}
	var of engine.Store
	if s != nil {
		of = s.Store
	}
	t.Tx, t.committed = engine.Join(of, joined{t}, settled)
	return t
}

// Record records a job in this transaction, so that a worker runs it only if the transaction commits. trigger is the
// job kind, and payload is encoded as JSON. Recording the same trigger and id again changes nothing, even after that
// job has ended. If the payload differs, the error is an
// [*github.com/countersign/countersign/occurrence.IDConflictError].
//
// The job is in the default queue. For a typed payload, a delay or another queue, pass this transaction to
// [github.com/countersign/countersign/occurrence.Job.Record] instead.
func (t Tx) Record(ctx context.Context, trigger, id string, payload any) error {
	return t.Tx.Record(ctx, trigger, id, payload)
}

// joined is the [driver.Driver] through which the engine runs requests in the open transaction of a [Tx].
type joined struct{ t *Tx }

// Writable implements [driver.Driver]. It returns an error if the transaction accepts no more requests.
func (j joined) Writable(ctx context.Context) error {
	j.t.mu.Lock()
	defer j.t.mu.Unlock()
	return j.t.ready(ctx)
}

// Watch implements [driver.Driver]. It always fails, because nobody can wait for notifications inside a transaction.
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

// Read implements [driver.Reader]. In a caller's own transaction, a read that must be durable also makes the commit
// wait for the synchronous standby.
func (j joined) Read(ctx context.Context, reads ...*driver.Read) error {
	return j.read(ctx, func(ctx context.Context, x *transaction) error {
		j.t.snapshot.markShown(reads)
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

// read runs f as one read-only request, under the Tx's lock. In InTx, a failure breaks the whole run.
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

// Transact implements [driver.Driver]. It runs one request that may write, inside the open transaction, and commits
// nothing.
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
		// Retry if another transaction has inserted one of the same rows since the request read.
		err := t.withSavepoint(ctx, x, body)
		if _, met := errors.AsType[*driver.ExistsError](err); !met || t.broken != nil || n == maxAttempts {
			return err
		}
	}
}

// inBody runs one request that may write, in the transaction of [Store.InTx]. It holds the request's writes back until
// the next statement or the commit, if the session allows that. A refusal leaves the run usable, and any other failure
// breaks it.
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
	t.notifications = append(t.notifications, x.notifications...)
	if buffer, ok := t.s.(*bufferedSession); ok && (!buffer.isEager || buffer.conn.PgConn().IsBusy()) {
		if buffer.isEager && len(x.queued) > 0 {
			t.body.fuse.hasHeldWrites.Store(true)
		}
		for _, st := range x.queued {
			st.Keep() // the caller may use its memory again
		}
		buffer.pending = append(buffer.pending, x.queued...)
		buffer.hasWrites = buffer.hasWrites || x.wrote
		return nil
	}
	late, cancel := withGracePeriod(ctx)
	defer cancel()
	if err := x.run(late); err != nil {
		return t.abort(ctx, err, started)
	}
	return nil
}

// offer returns the [driver.Tx] that a request gets. That is x itself, or a [finalRequest] if the body could not run
// again.
func (run *bodyRun) offer(x *transaction) driver.Tx {
	if run.rerun.IsPossible() {
		return x
	}
	return finalRequest{x}
}

// A finalRequest is a transaction that allows no deferred inserts. It is for a body that could not run again if such an
// insert failed.
type finalRequest struct{ *transaction }

// CanDefer implements [deferred.Tx].
func (finalRequest) CanDefer() bool { return false }

// lock gives one request exclusive use of the connection. It takes the lock of database/sql, if there is one, and then
// t.mu.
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

// ready returns nil if the transaction accepts another request, and otherwise the error for that request. The caller
// holds t.mu.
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

// end makes all later requests fail with [store.ErrTxDone].
func (t *Tx) end() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.done = true
}

// abort breaks the current run of InTx because of err, so that it never commits. It returns the error that this and all
// later requests get.
func (t *Tx) abort(ctx context.Context, err error, started time.Time) error {
	t.body.failed = err
	t.broken = txError(ctx, err, started)
	return t.broken
}

// explain returns the error of a round trip in InTx. It turns the timeout of an out-of-order lock into errOutOfOrder,
// and a success into [errMessageLocked] if an advisory lock was taken. A nil run returns err unchanged.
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

// txError turns the error of a statement in a user's transaction into the store's error. If ctx has ended, the result
// is a [*store.NotTakenError], unless the transaction has ended too.
func txError(ctx context.Context, err error, started time.Time) error {
	if err != nil && ctx.Err() != nil && !errors.Is(err, sql.ErrTxDone) && !errors.Is(err, pgx.ErrTxClosed) {
		return &store.NotTakenError{Err: countersign.ContextError(ctx)}
	}
	return wrap(err, time.Since(started))
}

// A snapshot records what the library knows about a user's transaction: the session's state, and the tables that its
// requests have read and written.
type snapshot struct {
	sessionState
	began   time.Time              // when InTx began the run; zero in a caller's own transaction
	askedAt time.Time              // when the last state query was sent, or slightly earlier
	changes map[*driver.Table]bool // the tables that requests have written; true if they have deleted rows
	shown   map[*driver.Table]bool // the tables from which the user has been given results
}

// markChanged records that a request has written to a table, and whether it has deleted rows. It does nothing on a nil
// snapshot, which the library's own transactions have.
func (s *snapshot) markChanged(table *driver.Table, deletes bool) {
	if s == nil {
		return
	}
	if s.changes == nil {
		s.changes = map[*driver.Table]bool{}
	}
	s.changes[table] = s.changes[table] || deletes
}

// markShown records that the user has seen this snapshot of the reads' tables. Reads without look-ups count too,
// because the engine sends one when its cache has answered instead.
func (s *snapshot) markShown(reads []*driver.Read) {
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

// CanDefer implements [deferred.Tx]. Inserts can be deferred only in a body's first run, and only once it is known to
// be at READ COMMITTED. At higher levels, the insert's check would read an old snapshot.
func (t *transaction) CanDefer() bool {
	return t.canSkipRead() && !t.body.isRepeated && t.snapshot.server != 0 && !t.snapshot.hasSnapshot
}

// CanTry implements [deferred.Comparer]. Inserts can be tried at READ COMMITTED. A body's first request does not know
// its isolation level yet, so it assumes that of the store's last body. That is safe, because its snapshot is fresh at
// any level.
func (t *transaction) CanTry() bool {
	if !t.canSkipRead() {
		return false
	}
	if t.snapshot.server == 0 {
		return t.body.opening != nil && !t.store.expectsSnapshot.Load()
	}
	return !t.snapshot.hasSnapshot
}

// canSkipRead reports whether a request in InTx may insert without reading first. It may not with [Options.Clock],
// which can stand still and then can't number new rows. Nor may it where a read would fail, because the request's
// result must not depend on what the process has cached.
func (t *transaction) canSkipRead() bool {
	buffer, holdsWrites := t.s.(*bufferedSession)
	_, isOtherDriver := t.s.(*sqlConn) // it sends the insert at once, and still saves the read
	if (!holdsWrites && !isOtherDriver) || t.snapshot == nil || t.store.options.Clock != nil {
		return false
	}
	return isOtherDriver || !t.hasOpenRows() && buffer.conn.PgConn().TxStatus() != 'E'
}

// HasChanged implements [deferred.Tx].
func (t *transaction) HasChanged(table *driver.Table) bool {
	_, hasChanged := t.snapshot.changes[table]
	return hasChanged
}

// Defer implements [deferred.Tx]. It queues an insert that checks its own assumptions. It does not mark the table as
// changed, because the statement may insert nothing, and the commit must then still wait for a standby.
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

// awaitVerdict registers a deferred insert whose id may be a duplicate, and returns the callback for the row in which
// the server says whether it was. If that row never comes, [bodyRun.endVerdicts] ends the wait.
func (run *bodyRun) awaitVerdict(d *deferred.Duplicate) func(row []any) {
	i := len(run.verdicts)
	run.verdicts = append(run.verdicts, d)
	return func(row []any) { run.endVerdict(i, row[0] == int64(0)) }
}

// endVerdict tells the request of the i-th deferred insert whether its id was a duplicate, unless it has been told
// already.
func (run *bodyRun) endVerdict(i int, wasThere bool) {
	d := run.verdicts[i]
	run.verdicts[i] = nil
	if d != nil && d.Done != nil {
		d.Done(wasThere)
	}
}

// endVerdicts ends the wait of each deferred insert that the server has not answered, and reports it as no duplicate.
func (run *bodyRun) endVerdicts() {
	for i := range run.verdicts {
		run.endVerdict(i, false)
	}
}

// Try implements [deferred.Comparer]. It sends an insert at once, and reports whether the rows were inserted. It marks
// their tables as changed only if the insert stands in for a row lock.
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
			t.snapshot.markChanged(w.Table, false)
		}
	}
	return isInserted, nil
}

// checkDeferred sends the pending deferred inserts before a rollback, to check their assumptions. The body has acted on
// those, so its error or refusal counts only if they held. If not, checkDeferred breaks the run, which is then
// repeated. The caller holds t.mu, or the body has ended.
func (t *Tx) checkDeferred(ctx context.Context) {
	buffer, ok := t.s.(*bufferedSession)
	if !ok || t.body.isRepeated || t.broken != nil || ctx.Err() != nil || !slices.ContainsFunc(buffer.pending, pgsql.IsDeferredInsert) {
		return
	}
	if err := buffer.run(ctx); isConflict(err) {
		_ = t.abort(ctx, err, time.Now())
	}
}

// wasAssumedWrongly reports whether err says that a statement's check has failed, because a cached row has changed.
func wasAssumedWrongly(err error) bool {
	e := serverError(err)
	return e != nil && strings.Contains(e.Message, pgsql.WrongAssumption)
}
