package bench

import (
	"context"
	"database/sql"
	"path/filepath"
	"testing"

	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/riverqueue/river/riverdriver/riverdatabasesql"
	"github.com/riverqueue/river/riverdriver/riversqlite"
)

// execSQL returns a step that runs a statement with the order's id.
func execSQL(statement string) step[*sql.Tx] {
	return func(ctx context.Context, tx *sql.Tx, id string) error {
		_, err := tx.ExecContext(ctx, statement, id)
		return err
	}
}

func sqlInbox(db *sql.DB) inbox[*sql.Tx] {
	return inbox[*sql.Tx]{
		inTx: func(ctx context.Context, body func(*sql.Tx) error) error {
			tx, err := db.BeginTx(ctx, nil)
			if err != nil {
				return err
			}
			defer func() { _ = tx.Rollback() }()
			if err := body(tx); err != nil {
				return err
			}
			return tx.Commit()
		},
		insert: func(ctx context.Context, tx *sql.Tx, id string) (int64, error) {
			result, err := tx.ExecContext(ctx, insertAnswer, id, id)
			if err != nil {
				return 0, err
			}
			return result.RowsAffected()
		},
		read: func(ctx context.Context, tx *sql.Tx, id string) error {
			return tx.QueryRowContext(ctx, selectAnswer, id).Scan(new(string))
		},
	}
}

// sqlShops uses database/sql with pgx's driver.
func sqlShops(b *testing.B) (this, peer shop) {
	ours := newShopSchema(b, 0)
	writeOrder := execSQL(insertOrder)
	own := func(ctx context.Context, tx *postgres.SQLTx, id string) error { return writeOrder(ctx, tx.SQL, id) }
	this = shop{handle: handleOnce(ours.openStore(b, nil).OnSQL(ours.openOurSQL(b)), own, recordTyped), network: ours.network}

	theirs := newShopSchema(b, 0)
	db := theirs.openSQL(b)
	peer = shop{handle: sqlInbox(db).handler(writeOrder, insertWithRiver(b, riverdatabasesql.New(db))), network: theirs.network}
	return this, peer
}

func (s shopSchema) openOurSQL(b *testing.B) *sql.DB {
	db := postgres.OpenDB(s.pool)
	b.Cleanup(func() { _ = db.Close() })
	return db
}

func (s shopSchema) openSQL(b *testing.B) *sql.DB {
	db := stdlib.OpenDB(*s.pool.Config().ConnConfig)
	db.SetMaxIdleConns(shopConnections) // by default, it would close all but two between transactions
	b.Cleanup(func() { _ = db.Close() })
	return db
}

func sqliteShops(followUp step[shopTx]) func(*testing.B) (this, peer shop) {
	exec := func(statement string) step[*sqlite.Tx] {
		run := execSQL(statement)
		return func(ctx context.Context, tx *sqlite.Tx, id string) error { return run(ctx, tx.SQL, id) }
	}
	return func(b *testing.B) (this, peer shop) {
		db, theirs := sqliteFiles(b)
		for _, handle := range []*sql.DB{db.DB(), theirs} {
			_, err := handle.ExecContext(b.Context(), createShop)
			must(b, err)
		}
		this = shop{
			handle: handleOnce(db, exec(insertOrder), followUp),
			work:   workWithHandleTx(db, db, exec(insertInvoice)),
		}
		in := sqlInbox(theirs)
		driver := riversqlite.New(theirs)
		peer = shop{
			handle: in.handler(execSQL(insertOrder), insertWithRiver(b, driver)),
			work:   workWithRiver(driver, in, execSQL(insertInvoice)),
		}
		return this, peer
	}
}

// sqliteFiles opens a store, and a file for the peer with the same durability.
func sqliteFiles(b *testing.B) (db *sqlite.Store, theirs *sql.DB) {
	b.Helper()
	db, err := sqlite.Open(b.Context(), filepath.Join(b.TempDir(), "ours.db"), nil)
	must(b, err)
	b.Cleanup(func() { _ = db.Close() })
	theirs, err = sql.Open("sqlite", filepath.Join(b.TempDir(), "theirs.db")+"?_pragma=journal_mode(WAL)&_pragma=synchronous(FULL)&_pragma=busy_timeout(5000)&_txlock=immediate")
	must(b, err)
	theirs.SetMaxOpenConns(1) // as River's documentation says
	b.Cleanup(func() { _ = theirs.Close() })
	return db, theirs
}
