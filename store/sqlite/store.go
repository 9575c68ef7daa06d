package sqlite

import (
	"context"
	"database/sql"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/backend/sqlitename"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/sqlite/sqlitedb"
	_ "modernc.org/sqlite" // the driver "sqlite"
)

// DefaultBusyTimeout is used when [Options.BusyTimeout] is 0.
const DefaultBusyTimeout = sqlitedb.DefaultBusyTimeout

// Options of a store. Nil and the zero Options are the defaults.
type Options struct {
	// BusyTimeout is how long a request waits for other writers, in this process
	// and in others, before it gives a [*store.BusyError]. 0 is
	// [DefaultBusyTimeout]; a negative one is malformed.
	BusyTimeout time.Duration

	// Prefix begins the name of every table and index. "" is [DefaultPrefix].
	Prefix string

	// Telemetry is told what the store and everything that uses it does, for metrics and traces. Nil tells nobody.
	Telemetry countersign.Telemetry

	// Keys encrypts personal data, so that it can be erased: see [countersign.KeyStore]. Nil encrypts nothing.
	Keys countersign.KeyStore

	// Clock is for tests. Nil is the system's: the time of receipts, of events that
	// say no other, and of observers.
	Clock countersign.Clock

	// Faults is for tests, too: it makes calls fail on demand. Package
	// [github.com/countersign/countersign/countersigntest] sets it.
	Faults driver.Faults
}

// Store is a backend on a SQLite file. It is safe for concurrent use. The zero
// Store is closed.
//
// It also has the methods of [store.Backend] and some more, which go doc does not show here.
// The documentation of package [store] lists them under "Methods".
type Store struct {
	storeMark
	engine.Store
	inner *sqlitedb.Store
}

type storeMark = engine.Unwrapped[Store]

var (
	_ store.Backend    = (*Store)(nil)
	_ store.Transactor = (*Store)(nil)
)

// Open opens the file at path, and creates it and the library's tables if they are missing.
// Several processes can do so at the same time. If the tables are up to date, it waits for no writer.
//
// path can also be what you give to sql.Open, such as "shop.db?_txlock=immediate" or
// "file:shop.db?_busy_timeout=5000". docs/run/sqlite.md has more examples. If a file has that whole
// text as its name, Open takes that file.
//
// If this process opens the file with another SQLite driver too, use [New]: two copies of SQLite
// don't see each other's locks, and lose commits. On Linux, Open returns a [*countersign.MalformedError]
// if such a driver has the file open. If one opens it later, writes get that error as soon as the
// store notices. On every system, Open logs a warning to [log/slog.Default] if such a driver is registered.
//
// The errors are [*store.UnusableError] if the file can't be opened, is damaged or is not a
// database; [*store.ReadOnlyError]; [*store.BusyError]; [*store.SchemaVersionError] if a
// newer version of the library has changed the tables; [*countersign.MalformedError] for
// wrong options or parameters, and for in-memory databases: use package store/memory.
//
// If a table, a column or an index of the library was dropped or changed, or a trigger was dropped,
// Open and [New] return a [*store.UnusableError] that names it.
//
// Open converts a store of release 0.1: see "The conversion of 0.1" in CHANGELOG.md.
func Open(ctx context.Context, path string, opts *Options) (*Store, error) {
	return wrapStore(sqlitedb.Open(ctx, path, (*sqlitedb.Options)(opts)))
}

// OpenReadOnly opens a file that [Open] has made, for inspection. Requests that write get a
// [*store.ReadOnlyError]. The errors are those of Open.
func OpenReadOnly(ctx context.Context, path string, opts *Options) (*Store, error) {
	name, err := sqlitename.ReadOnly(path)
	if err != nil {
		return nil, err
	}
	return Open(ctx, name, opts)
}

// New returns a store on your database handle. The database must be a file in WAL mode
// with UTF-8 text, and have the library's tables: call [Migrate] before. If the tables are
// missing, too old or too new, the error is a [*store.SchemaVersionError].
//
// The driver can be modernc's, mattn's, ncruces' or glebarez'. One whose commit hook or result
// codes can't be reached is refused with a [*countersign.MalformedError].
//
// Your connections must have synchronous = FULL, or the error is a [*store.UnusableError]. The
// default of mattn's and ncruces' drivers is NORMAL: docs/run/sqlite.md has their parameters.
//
// The store keeps one connection of the pool until [Store.Close], and sets busy_timeout,
// synchronous, fullfsync, secure_delete, cache_size, wal_autocheckpoint and its own commit and
// rollback hooks on it, and temp_store if no temporary folder is writable. To read, it takes another
// connection for a moment, and changes no settings there. So the pool must allow at least
// two connections. Close does not close your handle.
func New(ctx context.Context, db *sql.DB, opts *Options) (*Store, error) {
	return wrapStore(sqlitedb.New(ctx, db, (*sqlitedb.Options)(opts)))
}

func wrapStore(inner *sqlitedb.Store, err error) (*Store, error) {
	if err != nil {
		return nil, err
	}
	return &Store{Store: inner.Store, inner: inner}, nil
}

// unwrap returns a closed store for a nil and for the zero Store.
func (s *Store) unwrap() *sqlitedb.Store {
	if s == nil || s.inner == nil {
		return &sqlitedb.Store{}
	}
	return s.inner
}

// DB returns the store's database handle, for your own tables and for transactions that you
// pass to [Store.Tx]. Do not close it while the store is open. If the store comes from
// [Open], transactions of this handle take the write lock when they begin, unless its
// path has _txlock=deferred.
func (s *Store) DB() *sql.DB {
	return s.unwrap().DB()
}

// Close waits for the transaction that is under way, at most [Options.BusyTimeout], and closes
// the store's connections. It does not close a handle that you passed to [New]. Requests that
// wait or come later get [store.ErrClosed]. A second call does nothing.
func (s *Store) Close() error {
	return s.unwrap().Close()
}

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
	inner *sqlitedb.Tx
}

type txMark = engine.Unwrapped[Tx]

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
