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
// A [Tx] runs requests, which are calls of the library such as enqueuing a job, in a transaction that also has a user's
// statements. The storage engine reaches the Tx through [joined], which runs one request at a time, each with a
// [transaction] value of its own.
//
// In [Store.InTx], a request's reads are sent at once, and its writes are buffered until the next statement or the
// commit: see [Tx.inBody]. The request needs no savepoint, because any failure rolls back the whole transaction. In a
// transaction that the caller has begun, each write has a savepoint instead: see callertx.go.
//
// A request that inserts a job would normally read first. In InTx it can skip that read in two ways:
//
//   - A deferred insert is buffered like any write. Its statement checks that the cached rows which the request used
//     are unchanged. If the check fails, InTx runs its callback again, and the request then reads first: see
//     [transaction.Defer].
//   - A tried insert is sent at once, and reports whether it has inserted. If not, the request reads as usual: see
//     [transaction.Try].
//
// Many such requests in a row share their statements: see batches.go.

// A Tx runs requests to the library, such as enqueuing a job, in one Postgres transaction. The AckSafe method of each
// result, which says whether you may acknowledge the input, is false until the transaction has committed. A Tx is safe
// for concurrent use.
//
// Each write has its own savepoint. So you can continue after a request was refused, or after
// the server has refused a statement of the library. After a lost connection, every later
// request gets an error.
//
// A write to an owner, an object with its own state such as an order, locks that owner's row until the transaction
// ends. If your transaction writes to several owners, write to them in the order of their ids. Otherwise two
// transactions can wait for each other, and one gets a [*store.BusyError]. At REPEATABLE READ or SERIALIZABLE, that
// error can also mean that another transaction has changed the owner since yours began. Repeat the whole transaction
// then.
//
// At SERIALIZABLE, transactions that enqueue unrelated jobs or outbox messages don't abort each other. They still can
// if each uses one id or key in two calls, or several keys that exist already.
//
// Reads lock nothing. What they return may have changed when you write.
//
// It also has the methods of [store.Backend] and some more, which go doc does not show here.
// The documentation of package [store] lists them under "Methods".
type Tx struct {
	// PGX is the underlying pgx transaction, for your own statements. Inside [Store.InTx] its Commit and Rollback do
	// nothing and return an error. The HTTP middleware of package idempotency does roll back if a handler calls
	// Rollback and then responds with a status of 400 or more.
	PGX pgx.Tx

	txMark
	engine.Tx
	*txState // nil in the zero Tx
}

type txMark = engine.Unwrapped[Tx]

// A txState holds the mutable fields of a [Tx], so that all copies of the Tx share them. A Tx is copied at each call of
// [Tx.Record], which has a value receiver so that it is in the method set of a Tx value.
type txState struct {
	// committed tells the results of library calls, such as an enqueued job, that this transaction has committed. Their
	// AckSafe methods then return true.
	committed func()
	store     *Store
	s         session   // sends the statements; a *bufferedSession while writes can be buffered
	conn      *pgx.Conn // the connection of a pgx transaction that the caller has begun; otherwise nil
	body      *bodyRun  // the state of InTx's current attempt; nil in a transaction that the caller has begun

	// driverLock is the lock that database/sql holds while it uses the connection. It is set only if library calls
	// bypass database/sql and use the pgx connection underneath.
	driverLock *driverLock

	mu            sync.Mutex // held during each library call, so that the statements of two calls don't mix
	done          bool       // InTx's callback or the transaction has ended; calls now get store.ErrTxDone
	broken        error      // the failure that every later call returns; InTx never commits once it is set
	notifications []string   // the NOTIFY payloads to send to other processes after the commit

	snapshot snapshot
	// isUsed says that the library has read or written in this transaction. If so, the commit must wait for the
	// synchronous standby, if there is one.
	isUsed bool
	// hasWAL says that the library has already queued its dummy WAL write, which makes COMMIT wait for the synchronous
	// standby. It is only for a transaction that the caller has begun.
	hasWAL bool
	// wasEnded says that the caller's own transaction was ended by SQL such as ROLLBACK, or can no longer commit. A
	// later Commit call can then succeed without having committed the library's writes.
	wasEnded bool
}

var (
	_ store.Backend = (*Tx)(nil)
	_ once.Tx       = (*Tx)(nil)
)

// newTx returns a new Tx for the store s, which may be nil. The caller must then set t.s, which sends the Tx's
// statements. settled is the shared flag that records whether the transaction has committed.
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

// joined is the [driver.Driver] through which the storage engine reads and writes in the open transaction of a [Tx],
// instead of beginning transactions of its own.
type joined struct{ t *Tx }

// Writable returns an error if the user's transaction accepts no more library calls, because it has ended or failed,
// for example. It implements [driver.Driver].
func (j joined) Writable(ctx context.Context) error {
	j.t.mu.Lock()
	defer j.t.mu.Unlock()
	return j.t.ready(ctx)
}

// Watch implements [driver.Driver]. It always fails, because nobody can wait for notifications inside a transaction.
func (joined) Watch(context.Context, func(string)) (time.Duration, error) {
	return 0, store.ErrNestedTransaction
}

// Now returns the database server's current time, or that of [Options.Clock] if set. It estimates the server's time
// from an earlier answer if it can. It implements [driver.Reader].
func (j joined) Now(ctx context.Context) (now time.Time, err error) {
	err = j.read(ctx, func(ctx context.Context, t *transaction) error {
		now, err = t.Now(ctx)
		return err
	})
	return now, err
}

// Read runs the reads in the user's open transaction. It implements [driver.Reader].
//
// If a query has its Durable flag set, the rows that it finds must survive a failover. Read then makes the user's
// commit wait for the synchronous standby. That is unnecessary in InTx, whose commit waits anyway.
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

// read runs f, which only reads, in the open transaction and under the Tx's lock. In InTx, a failure of f keeps the
// transaction from committing.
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

// Transact implements [driver.Driver]. It runs body, one library call that may write, inside the user's open
// transaction, and commits nothing.
func (j joined) Transact(ctx context.Context, body func(context.Context, driver.Tx) error) error {
	t := j.t
	t.lock()
	defer t.unlock()
	for n := 1; ; n++ {
		if err := t.ready(ctx); err != nil {
			return err
		}
		t.isUsed = true
		x := &transaction{store: t.store, s: t.s, body: t.body, snapshot: &t.snapshot, isRepeated: n > 1}
		if t.body != nil {
			return t.inBody(ctx, x, body)
		}
		// Retry if another transaction has inserted one of the same rows since body read them as absent.
		err := t.withSavepoint(ctx, x, body)
		if _, met := errors.AsType[*driver.ExistsError](err); !met || t.broken != nil || n == maxAttempts {
			return err
		}
	}
}

// inBody runs one library call that may write, body, in the transaction of [Store.InTx]. Where possible, the call's
// writes are buffered until the next statement or the commit. If body returns an error before it has written and no
// statement has failed, the transaction stays usable. Any other failure keeps the transaction from committing.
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
		return err // the call was refused before it wrote, so the transaction stays usable
	}
	t.notifications = append(t.notifications, x.notifications...)
	if buffer, ok := t.s.(*bufferedSession); ok && (!buffer.isEager || buffer.conn.PgConn().IsBusy()) {
		if buffer.isEager && len(x.queued) > 0 {
			t.body.fuse.hasHeldWrites.Store(true)
		}
		for _, st := range x.queued {
			st.Keep() // copy the byte arguments, because the caller may reuse their memory before they are sent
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

// offer returns the [driver.Tx] for one library call inside InTx, which is normally x. If InTx can no longer retry its
// callback, offer wraps x to turn off buffered optimistic inserts. Those inserts trust cached rows, and need a retry if
// the cache is outdated.
func (run *bodyRun) offer(x *transaction) driver.Tx {
	if run.rerun.IsPossible() {
		return x
	}
	return finalRequest{x}
}

// A finalRequest is a transaction with buffered optimistic inserts turned off. Such an insert trusts cached rows, and
// needs a retry if they are outdated. So InTx uses a finalRequest when it can no longer retry its callback.
type finalRequest struct{ *transaction }

// CanDefer returns false, which forbids the engine to buffer an insert that trusts cached rows. It implements
// [deferred.Tx].
func (finalRequest) CanDefer() bool { return false }

// lock gives one library call exclusive use of the connection. It takes database/sql's lock on the connection, if there
// is one, and then t.mu.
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

// ready returns nil if the transaction accepts another library call, and otherwise the error that the call must return.
// The caller holds t.mu.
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

// end makes all later library calls on t fail with [store.ErrTxDone].
func (t *Tx) end() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.done = true
}

// abort marks InTx's current attempt as failed with err, so that its transaction never commits. It returns the error
// that the current library call and all later ones on t get.
func (t *Tx) abort(ctx context.Context, err error, started time.Time) error {
	t.body.failed = err
	t.broken = txError(ctx, err, started)
	return t.broken
}

// explain replaces err, the result of a round trip in InTx, if a lock conflict means that InTx must retry.
// errOutOfOrder replaces a timeout on a row lock that was requested out of order, and so might deadlock.
// [errMessageLocked] replaces nil if another transaction holds the incoming message's advisory lock.
//
// Otherwise, or if run is nil, explain returns err.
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

// txError converts a statement's error in a user's transaction into one of package store's errors. If ctx is done and
// the transaction is still open, that is a [*store.NotTakenError], which says that the call had no effect.
func txError(ctx context.Context, err error, started time.Time) error {
	if err != nil && ctx.Err() != nil && !errors.Is(err, sql.ErrTxDone) && !errors.Is(err, pgx.ErrTxClosed) {
		return &store.NotTakenError{Err: countersign.ContextError(ctx)}
	}
	return wrap(err, time.Since(started))
}

// A snapshot records what the library knows about a user's transaction: its server, standby and isolation level, and
// the tables that the library has read and written in it.
type snapshot struct {
	sessionState
	began   time.Time              // when InTx began this attempt; zero if the caller began the transaction
	askedAt time.Time              // when the server's id and standbys were last queried, or slightly earlier
	changes map[*driver.Table]bool // the tables that the library has written; true if it has deleted rows
	// shown is the set of library tables whose data the user has seen in this transaction. Later reads of these tables
	// must not move to a second connection, whose snapshot could differ.
	shown map[*driver.Table]bool
}

// markChanged records that the library has written to a table in a user's transaction, and whether it has deleted rows.
// It does nothing on a nil snapshot, which the library's own transactions have.
func (s *snapshot) markChanged(table *driver.Table, deletes bool) {
	if s == nil {
		return
	}
	if s.changes == nil {
		s.changes = map[*driver.Table]bool{}
	}
	s.changes[table] = s.changes[table] || deletes
}

// markShown records that the user has seen data from the tables that reads refer to. Later reads of those tables must
// not move to a second connection, whose snapshot could differ. A read without keys counts too, because it stands for
// data that came from the engine's cache.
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

// CanDefer reports whether the engine may buffer an optimistic insert, which trusts cached rows and verifies them only
// when it is sent. It implements [deferred.Tx].
//
// That is allowed only in InTx's first attempt, and only once the isolation level is known to be READ COMMITTED. At
// higher levels, the verification would read an old snapshot.
func (t *transaction) CanDefer() bool {
	return t.canSkipRead() && !t.body.isRepeated && t.snapshot.server != 0 && !t.snapshot.hasSnapshot
}

// CanTry reports whether the engine may insert a row with one conditional INSERT, instead of reading first. That needs
// READ COMMITTED, or SERIALIZABLE, where the read's predicate locks do more harm than a check of the snapshot. It
// implements [deferred.Comparer].
//
// Before the transaction's first round trip, its isolation level is unknown, so CanTry assumes that of the previous
// InTx. A wrong guess is harmless, because a new transaction's snapshot is fresh at any level.
func (t *transaction) CanTry() bool {
	if !t.canSkipRead() {
		return false
	}
	if t.snapshot.server == 0 && t.body.opening == nil {
		return false
	}
	return !t.mayHaveSnapshot() || t.mayBeSerializable()
}

// canSkipRead reports whether a library call in InTx may insert rows without reading the database first.
//
// It is false if [Options.Clock] is set. Such inserts derive unique numbers from the time, and a test clock can stand
// still. It is also false if a read would fail now, so that skipping the read does not hide the error.
func (t *transaction) canSkipRead() bool {
	buffer, holdsWrites := t.s.(*bufferedSession)
	// Drivers other than pgx can't buffer writes. An insert on them may still skip the read that normally precedes it.
	_, isOtherDriver := t.s.(*sqlConn)
	if (!holdsWrites && !isOtherDriver) || t.snapshot == nil || t.store.options.Clock != nil {
		return false
	}
	return isOtherDriver || !t.hasOpenRows() && buffer.conn.PgConn().TxStatus() != 'E'
}

// HasChanged reports whether a library call has written to the table in the user's transaction. It implements
// [deferred.Tx].
func (t *transaction) HasChanged(table *driver.Table) bool {
	_, hasChanged := t.snapshot.changes[table]
	return hasChanged
}

// Defer queues an optimistic insert, which trusts cached rows such as the job's kind and queue. Its statement fails if
// those rows have changed in the database. It implements [deferred.Tx].
//
// Defer does not mark the table as written, because a duplicate job writes nothing. The commit would otherwise assume
// that the transaction has written WAL, which it needs in order to wait for a synchronous standby.
func (t *transaction) Defer(insert deferred.Insert) {
	pending := pendingInsert{Insert: insert}
	if insert.Unless != nil {
		pending.onVerdict = t.body.awaitVerdict(insert.Unless)
	}
	if !t.addToBatch(pending) {
		t.queueInsert(pending)
	}
	t.body.assume(insert.Assumed)
	t.wrote = true
}

// awaitVerdict returns the callback for the result row of a buffered job insert. That callback tells d.Done whether the
// job was a duplicate. If the row never arrives, [bodyRun.endVerdicts] calls d.Done with false.
func (run *bodyRun) awaitVerdict(d *deferred.Duplicate) func(row []any) {
	i := len(run.verdicts)
	run.verdicts = append(run.verdicts, d)
	return func(row []any) { run.endVerdict(i, row[0] == int64(0)) }
}

// endVerdict tells the engine whether a buffered job insert was a duplicate (wasThere). i is the insert's index in
// run.verdicts. Only the first call for each insert has an effect.
func (run *bodyRun) endVerdict(i int, wasThere bool) {
	d := run.verdicts[i]
	run.verdicts[i] = nil
	if d != nil && d.Done != nil {
		d.Done(wasThere)
	}
}

// endVerdicts tells the engine "not a duplicate" for each buffered job insert whose result never arrived, so that each
// insert's Done callback runs once. Call it when InTx's attempt ends.
func (run *bodyRun) endVerdicts() {
	for i := range run.verdicts {
		run.endVerdict(i, false)
	}
}

// Try sends a conditional INSERT at once, and reports whether it has inserted. It inserts nothing if the key exists, or
// if a cached row that it trusts, such as the job's kind, is outdated. It implements [deferred.Comparer].
//
// insert.Lock, if set, is a SELECT FOR UPDATE of the same row, which a successful INSERT makes unnecessary. Only in
// that case does Try record the row as locked, and the tables as written.
func (t *transaction) Try(ctx context.Context, insert deferred.Insert) (isInserted bool, err error) {
	if insert.Lock == nil {
		return t.tryJob(ctx, insert)
	}
	if err := t.flushBatches(ctx); err != nil {
		return false, err
	}
	st := t.store.texts.TriedInsert(insert)
	st.OnRow = func([]any) { t.wrote, isInserted = true, true }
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

// checkDeferred makes InTx retry if its callback's error may be due to an outdated cache. Call it before rolling back.
// It sends the buffered job inserts, which fail if a cached job kind or queue has changed in the database. The caller
// holds t.mu, or the callback has returned.
func (t *Tx) checkDeferred(ctx context.Context) {
	buffer, ok := t.s.(*bufferedSession)
	if !ok || t.body.isRepeated || t.broken != nil || ctx.Err() != nil || !slices.ContainsFunc(buffer.pending, pgsql.IsDeferredInsert) {
		return
	}
	if err := buffer.run(ctx); isConflict(err) {
		_ = t.abort(ctx, err, time.Now())
	}
}

// wasAssumedWrongly reports whether err comes from an optimistic write that has failed because a row it relied on no
// longer matches the cached copy.
func wasAssumedWrongly(err error) bool {
	e := serverError(err)
	return e != nil && strings.Contains(e.Message, pgsql.WrongAssumption)
}
