package sqlitedb

import (
	"context"
	"database/sql"
	"errors"
	"log/slog"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	lib "modernc.org/sqlite/lib"
)

// inBody marks the context of a transaction's body on a store.
type inBody struct{ store *Store }

// A Tx carries out requests in one transaction. AckSafe of their results is false until the
// transaction has committed.
//
// You can continue after a request was refused. After any other error of a write, SQLite may
// have rolled back the transaction. Then every later request gets the same error: roll back.
// A Tx is safe for concurrent use.
//
// It also has the methods of [store.Backend] and some more, which go doc does not show here.
// The documentation of package [store] lists them under "Methods".
type Tx struct {
	// SQL is the database's own transaction, for statements of yours. Inside
	// [Store.InTx] its Commit rolls back and fails ("constraint failed").
	SQL *sql.Tx

	txMark
	engine.Tx
	*txState // nil in the zero Tx
}

type txMark = engine.Unwrapped[Tx]

// A txState is the part of a [Tx] that changes. It is behind a pointer because [Tx.Record] copies the Tx: like the method
// that it forwards to, it must stay in the method set of the value.
type txState struct {
	committed func() // says that the results are settled
	store     *Store
	s         session
	guard     *guard // nil in a transaction of the caller's

	mu     sync.Mutex
	locked bool // has the write lock
	done   bool
	broken error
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
// nil, call [Tx.Committed]. Until then, AckSafe of the results is false. If your Commit
// returns an error, treat the outcome as unknown. [Store.InTx] does all this for you.
//
// Begin with a write, or with _txlock=immediate. Otherwise a write can fail with a
// [*store.BusyError], because another process has written since you began to read. Then
// repeat the whole transaction.
//
// While the transaction is open, write only through the Tx. The store itself would wait for
// your transaction, and then fail with a [*store.BusyError]. If your connection has synchronous below
// FULL, a power failure could lose its commit, so writes get a [*store.UnusableError].
//
// If tx is nil or the store is closed, the first request gets the error.
func (s *Store) Tx(tx *sql.Tx) *Tx {
	t := s.newTx(countersign.CallersSettlement())
	switch {
	case s == nil || s.turn == nil || s.closed.Load():
		t.broken = store.ErrClosed
	case tx == nil:
		t.broken = &countersign.MalformedError{Field: "transaction", Reason: "is nil"}
	case s.readOnly:
		t.broken = &store.ReadOnlyError{}
	default:
		t.SQL, t.s = tx, txSession{tx}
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
// on AckSafe of the results is true, and the Tx can't be used any more. Inside [Store.InTx]
// it does nothing.
//
// On macOS it first flushes the drive's cache, unless your connections have PRAGMA fullfsync. If
// that fails, it logs a warning, and AckSafe stays false.
func (t *Tx) Committed() {
	if t.txState == nil || t.guard != nil {
		return
	}
	t.end()
	if err := t.store.flushDrive(); err != nil {
		slog.Warn("countersign: a commit is not safe to acknowledge, because the drive's cache was not flushed", "error", err)
		return
	}
	if t.committed != nil {
		t.committed()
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
func (j joined) Now(context.Context) (time.Time, error) { return j.t.store.options.Clock.Now(), nil }

// Read implements [driver.Reader].
func (j joined) Read(ctx context.Context, reads ...*driver.Read) error {
	t := j.t
	t.mu.Lock()
	defer t.mu.Unlock()
	if err := t.ready(ctx); err != nil {
		return err
	}
	r := t.store.on(t.s)
	err := r.Read(ctx, reads...)
	if unavailable, ok := errors.AsType[*store.UnavailableError](r.failed); ok {
		t.broken = unavailable // SQLite rolls back after such an error of a read, too
	}
	return err
}

// Transact implements [driver.Driver]. It writes all of a request or nothing of it, so
// that a caller who commits in spite of an error does not commit half a request.
func (j joined) Transact(ctx context.Context, body func(context.Context, driver.Tx) error) error {
	t := j.t
	t.mu.Lock()
	defer t.mu.Unlock()
	ctx, err := t.lock(ctx)
	if err != nil {
		return err
	}
	r := &savedTransaction{transaction: t.store.on(t.s)}
	if err = body(ctx, r); err == nil {
		err = r.setFenceOpen(ctx, false)
	}
	if end := r.end(ctx, err != nil); err == nil {
		err = end
	}
	if r.failed != nil {
		t.broken = r.failed
		t.store.writer.fullDisk.note(r.failed) // the caller can hide this error, or own the transaction
	}
	return err
}

// A savedTransaction sets a savepoint before the first write.
type savedTransaction struct {
	*transaction
	saved bool
}

func (t *savedTransaction) Write(ctx context.Context, writes ...driver.Write) error {
	for _, w := range writes {
		if w.Len() > 0 {
			if err := t.save(ctx); err != nil {
				return err
			}
		}
	}
	return t.transaction.Write(ctx, writes...)
}

func (t *savedTransaction) DeleteAll(ctx context.Context, table *driver.Table, key ...any) (int, error) {
	if err := t.save(ctx); err != nil {
		return 0, err
	}
	return t.transaction.DeleteAll(ctx, table, key...)
}

func (t *savedTransaction) save(ctx context.Context) error {
	if t.saved {
		return nil
	}
	err := t.fail(t.s.exec(ctx, "SAVEPOINT countersign_request", nil))
	t.saved = err == nil
	return err
}

func (t *savedTransaction) end(ctx context.Context, failed bool) error {
	if !t.saved {
		return nil
	}
	if failed && t.s.exec(ctx, "ROLLBACK TO countersign_request", nil) != nil {
		// SQLite has rolled back by itself, or half a request is left: then nothing of
		// the transaction may be committed.
		_ = t.s.exec(ctx, "ROLLBACK", nil)
		return nil
	}
	return t.fail(t.s.exec(ctx, "RELEASE countersign_request", nil))
}

// lock is what every write does first. It returns the context to go on with: from
// here on the caller's must not interrupt, since SQLite answers an interrupted
// write by rolling the whole transaction back.
func (t *Tx) lock(ctx context.Context) (context.Context, error) {
	if err := t.ready(ctx); err != nil {
		return nil, err
	}
	if err := t.alive(ctx); err != nil {
		return nil, t.breaks(err)
	}
	if !t.locked {
		if err := t.s.exec(ctx, t.store.texts.lock, nil); err != nil {
			if code(err) == lib.SQLITE_BUSY {
				runner.NoteStarved(ctx) // the caller's next statement fails too, and a job's handler may return only that error
			}
			return nil, t.breaks(err)
		}
		if err := checkSynchronous(context.WithoutCancel(ctx), t.s); err != nil { // New may not have seen this handle
			return nil, t.breaks(err)
		}
		t.locked = true
	}
	return context.WithoutCancel(ctx), nil
}

// breaks marks the transaction as one that can't be trusted: SQLite may have
// rolled it back by itself, and what follows would commit on its own.
func (t *Tx) breaks(err error) error {
	t.broken = wrap(err, 0)
	if unavailable, ok := errors.AsType[*store.UnavailableError](err); ok {
		t.broken = unavailable
	}
	return t.broken
}

var errRolledBack = &store.UnavailableError{Reason: "the transaction was rolled back", Err: runner.ErrAborted}

// alive reports whether the transaction is still open. SQLite ends it by itself
// after some errors, also of statements that are not ours; what is written then
// would commit on its own. BEGIN fails in an open transaction, and does nothing.
func (t *Tx) alive(ctx context.Context) error {
	if t.guard != nil {
		if t.guard.isRolledBack() {
			return errRolledBackInBody
		}
		return nil
	}
	ctx = context.WithoutCancel(ctx)
	err := t.s.exec(ctx, "BEGIN", nil)
	if err == nil {
		return errors.Join(errRolledBack, t.s.exec(ctx, "ROLLBACK", nil))
	}
	if code(err) == lib.SQLITE_ERROR {
		return nil
	}
	if extendedCode(err) == lib.SQLITE_ABORT_ROLLBACK { // ncruces' driver has noticed it before
		return errRolledBack
	}
	return err
}

func (t *Tx) ready(ctx context.Context) error {
	switch {
	case t.broken != nil:
		return t.broken
	case t.done:
		return store.ErrTxDone
	}
	return store.CheckContext(ctx)
}
