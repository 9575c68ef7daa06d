package sqlite

import (
	"context"
	"database/sql"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/backend/sqlitename"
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
	engine.Store
	inner *sqlitedb.Store
}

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
