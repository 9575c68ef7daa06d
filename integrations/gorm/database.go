package csgorm

import (
	"context"
	"database/sql"
	"fmt"
	"reflect"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/handlertx"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/postgres"
	"gorm.io/gorm"
)

// A Database runs transactions of a store on GORM's connections. It is safe for concurrent use.
type Database struct {
	store store.Transactor
	orm   *gorm.DB
}

// A Tx is a handler's transaction. It also has the other methods of the store's own transactions:
// the documentation of package [store] lists them under "Methods".
type Tx struct {
	// DB has your configuration, plugins and hooks, and the handler's context. Use it only until the
	// handler returns. The rules of [JoiningPool] for goroutines, isolation levels and dbresolver apply to it too,
	// also without that plugin.
	//
	// Its Transaction and Begin set a savepoint, which can't apply their options. So does GORM's default
	// transaction around each write. If you call Commit or Rollback on DB itself, also deferred,
	// nothing is written, and InTx returns an error. Its methods DB and Connection would lead out of the
	// transaction, and return a [*store.StatementError]: use [SQLTx].
	//
	// Inside Transaction, and after Begin, write through the handle that they give you. If their rollback
	// also undoes a write through DB or a session of it, nothing is written, and InTx returns a
	// [*store.StatementError]. Writes through [SQLTx], and those of a function in a SELECT, are undone without an error.
	DB *gorm.DB

	engine.Tx
}

var (
	_ once.Database[*Tx] = Database{}
	_ store.Backend      = (*Tx)(nil)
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

// On returns the database to pass to [once.Do]. db is one of these:
//
//   - a [*postgres.Store] on the same database as orm, which is fastest on a handle from [postgres.OpenDB];
//   - a SQLite store on the same *sql.DB as orm: pass the result of orm.DB() to Migrate and New of
//     package [github.com/countersign/countersign/store/sqlite/sqlitedb].
//
// It can be behind a [store.Wrapper]. With anything else, InTx returns a [*countersign.MalformedError]. On Postgres, it can't tell a copy of
// the store's database from the original, and one without the library's tables fails at the first request.
func On(db store.Transactor, orm *gorm.DB) Database { return Database{store: db, orm: orm} }

// Telemetry returns that of the store, or nil.
func (d Database) Telemetry() countersign.Telemetry {
	observed, ok := d.store.(interface{ Telemetry() countersign.Telemetry })
	if !ok || reflect.ValueOf(observed).IsZero() {
		return nil
	}
	return observed.Telemetry()
}

// InTx runs body in a transaction, and commits it if body returns nil. Its guarantees and errors are
// those of the store's InTx. On Postgres, body runs again after a deadlock, also one in a nested
// transaction. If body leaves a transaction of tx.DB.Begin open, nothing is written, and the error is
// a [*store.StatementError].
func (d Database) InTx(ctx context.Context, body func(ctx context.Context, tx *Tx) error) error {
	if body == nil {
		return &countersign.MalformedError{Field: "body", Reason: "is nil"}
	}
	handle, err := poolOf(d.orm)
	if err != nil {
		return err
	}
	if d.orm.DryRun {
		return &countersign.MalformedError{Field: ormField, Reason: "has DryRun set, so answers would be stored without their rows"}
	}
	var last *connection // of the last run
	isCommitted := false
	defer func() { last.settle(isCommitted) }()
	err = d.inSQLTx(ctx, handle, func(ctx context.Context, tx storeTx) error {
		last.settle(false)
		conn := newConnection(d.orm, handle, tx)
		last = conn
		defer conn.hasReturned.Store(true)
		ctx = context.WithValue(ctx, connectionKey{handle}, conn) // for a [JoiningPool]
		session, err := conn.session(ctx, d.orm)
		if err != nil {
			return err
		}
		return conn.outcome(body(ctx, &Tx{DB: session, Tx: tx.records}))
	})
	isCommitted = err == nil
	return err
}

// A storeTx is what the backends' transactions have in common.
type storeTx struct {
	sql        *sql.Tx
	records    engine.Tx
	savepoints handlertx.Savepoints // can be nil
	isPostgres bool
}

// inSQLTx runs a transaction of the store on a connection of handle.
func (d Database) inSQLTx(ctx context.Context, handle *sql.DB, run func(context.Context, storeTx) error) error {
	switch db := behindWrapper(d.store).(type) {
	case postgresStore:
		return db.OnSQL(handle).InTx(ctx, func(ctx context.Context, tx *postgres.SQLTx) error {
			return run(ctx, storeTx{sql: tx.SQL, records: tx.Tx.Tx, savepoints: handlertx.SavepointsOf(tx), isPostgres: true})
		})
	case sqliteStore:
		if reflect.ValueOf(db).IsZero() {
			return store.ErrClosed
		}
		if db.DB() != handle { // it may be another file, or another copy of SQLite, which loses commits
			return &countersign.MalformedError{Field: "store", Reason: "has another *sql.DB than GORM: pass the result of GORM's DB() to sqlitedb.Migrate and sqlitedb.New"}
		}
		return d.store.Atomically(ctx, func(ctx context.Context, tx store.Backend) error {
			own, hasOwn := fieldOf[*sql.Tx](behindWrapper(tx))
			records, hasRecords := fieldOf[engine.Tx](behindWrapper(tx))
			if !hasOwn || !hasRecords {
				return d.unsupported()
			}
			return run(ctx, storeTx{sql: own, records: records})
		})
	}
	return d.unsupported()
}

// behindWrapper returns the store or the transaction behind a [store.Wrapper]. It stops at a type that has the methods of a backend itself.
func behindWrapper(db any) any {
	switch wrapper := db.(type) {
	case postgresStore, sqliteStore:
	case interface{ Unwrap() store.Backend }:
		return behindWrapper(wrapper.Unwrap())
	}
	return db
}

type postgresStore interface {
	OnSQL(*sql.DB) postgres.SQLStore
}

type sqliteStore interface{ DB() *sql.DB }

func (d Database) unsupported() error {
	return &countersign.MalformedError{Field: "store", Reason: fmt.Sprintf("is a %T, not a store on Postgres or SQLite: if it wraps one, let it embed store.Wrapper", d.store)}
}

// fieldOf returns the exported field of type T of a SQLite store's transaction. To name the
// transaction's type would import package sqlite, whose driver can't be linked beside glebarez'.
func fieldOf[T any](tx any) (value T, ok bool) {
	fields := reflect.Indirect(reflect.ValueOf(tx))
	if fields.Kind() != reflect.Struct {
		return value, false
	}
	for field, v := range fields.Fields() {
		if field.IsExported() && field.Type == reflect.TypeFor[T]() {
			return reflect.TypeAssert[T](v)
		}
	}
	return value, false
}

const ormField = "GORM handle"

// poolOf returns the *sql.DB of a handle that is no transaction.
func poolOf(orm *gorm.DB) (*sql.DB, error) {
	if orm == nil || orm.Config == nil || orm.Statement == nil {
		return nil, &countersign.MalformedError{Field: ormField, Reason: "is not from gorm.Open"}
	}
	if _, isTx := orm.Statement.ConnPool.(gorm.TxCommitter); isTx || SQLTx(orm) != nil {
		return nil, &countersign.MalformedError{Field: ormField, Reason: "is a transaction: use once.In with csgorm.SQLTx"}
	}
	handle, err := orm.DB()
	if err != nil {
		return nil, &countersign.MalformedError{Field: ormField, Reason: "has no *sql.DB: " + err.Error()}
	}
	return handle, nil
}

// SQLTx returns the *sql.Tx of a transaction of GORM, or nil if tx is none. Pass it to the store's
// TxSQL on Postgres, or Tx on SQLite, to work in a transaction that you have begun yourself.
func SQLTx(tx *gorm.DB) *sql.Tx {
	if tx == nil || tx.Statement == nil {
		return nil
	}
	return unwrap(tx.Statement.ConnPool)
}

func unwrap(pool gorm.ConnPool) *sql.Tx {
	if h, ok := handleIn(pool); ok {
		h.mayHaveWritten.Store(true)
		return h.tx
	}
	switch pool := pool.(type) {
	case *sql.Tx:
		return pool
	case *gorm.PreparedStmtTX:
		return unwrap(pool.Tx)
	}
	return nil
}
