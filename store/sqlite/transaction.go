package sqlite

import (
	"context"
	"database/sql"

	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/sqlite/sqlitedb"
)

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

	engine.Tx
	inner *sqlitedb.Tx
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

func wrapTx(inner *sqlitedb.Tx) *Tx {
	return &Tx{SQL: inner.SQL, Tx: inner.Tx, inner: inner}
}

// InTx runs body in a transaction, and commits it if body returns nil. Write your
// own rows with tx.SQL, and the library's records with the methods of tx: they
// commit together, or not at all. body runs at most once.
//
// The transaction has the write lock from its beginning, on any handle, so what it
// reads can't be outdated when it writes. Other writers wait meanwhile, so keep body
// short. Do not commit or roll back tx.SQL: InTx does that, and a transaction that
// body has ended is never committed.
//
// An error of body rolls everything back and is returned as it is. Other errors:
// [*store.BusyError] if other writers hold the database for longer than
// [Options.BusyTimeout]; [*store.UnavailableError], also if the transaction has ended
// before body returned; [*store.StatementError] for a deferred constraint of yours;
// [*durable.UnknownOutcomeError] if SQLite does not say whether it has committed.
func (s *Store) InTx(ctx context.Context, body func(ctx context.Context, tx *Tx) error) error {
	if body == nil {
		return s.unwrap().InTx(ctx, nil)
	}
	return s.unwrap().InTx(ctx, func(ctx context.Context, tx *sqlitedb.Tx) error { return body(ctx, wrapTx(tx)) })
}

// Atomically implements [store.Transactor]. It is [Store.InTx] for code that works
// on every backend.
func (s *Store) Atomically(ctx context.Context, body func(ctx context.Context, tx store.Backend) error) error {
	if body == nil {
		return s.InTx(ctx, nil)
	}
	return s.InTx(ctx, func(ctx context.Context, tx *Tx) error { return body(ctx, tx) })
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
	return wrapTx(s.unwrap().Tx(tx))
}

// Committed tells the library that your Commit has returned nil. Call it only then. From now
// on AckSafe of the results is true, and the Tx can't be used any more. Inside [Store.InTx]
// it does nothing.
//
// On macOS it first flushes the drive's cache, unless your connections have PRAGMA fullfsync. If
// that fails, it logs a warning, and AckSafe stays false.
func (t *Tx) Committed() {
	if t.inner != nil {
		t.inner.Committed()
	}
}

// Classify tells whether you can retry after an error of a statement of your own. The
// result has one of the kinds that all errors of this library have:
//
//   - [countersign.ErrRefused], as a [*store.StatementError]: it would fail again.
//   - [countersign.ErrRetryable]: nothing was written. Repeat the whole transaction later.
//     That also covers what an operator has to mend, as a full disk or a missing table.
//   - [countersign.ErrUnknownOutcome]: the file could not be written. If the statement
//     was in a transaction that you have not committed, nothing was written.
//
// The driver's error stays reachable. Nil, an error that has a kind, and one that is not
// the database's are returned as they are.
func Classify(err error) error {
	return sqlitedb.Classify(err)
}
