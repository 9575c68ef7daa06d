package recipe

import (
	"cmp"
	"context"
	"database/sql"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/countersigntest/sqlitetest"
	"github.com/countersign/countersign/internal/testing/harness/reuse"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/mongo"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/require"
)

// A database is a [countersigntest.Database] of any backend.
type database struct {
	controls
	open func() *Process // sets DB, Native and SQL
}

type controls interface {
	Now() time.Time
	Set(now time.Time)
	Advance(by time.Duration)
	Kill()
}

// newEmptyFile returns the bytes of a SQLite database that has the library's tables and these.
func newEmptyFile(t *testing.T, tables string) []byte {
	db := sqlitetest.New(t).Open().DB()
	_, err := db.ExecContext(t.Context(), tables)
	require.NoError(t, err)
	return backUp(t, db)
}

// backUp returns the bytes of a backup, which it takes as docs/run/sqlite.md says.
func backUp(t *testing.T, db *sql.DB) []byte {
	path := filepath.Join(t.TempDir(), "backup.db")
	_, err := db.ExecContext(t.Context(), "VACUUM INTO ?", path)
	require.NoError(t, err)
	file, err := os.ReadFile(path)
	require.NoError(t, err)
	return file
}

// newSQLite restores a backup. The database counts its commits for the fault.
func newSQLite(t *testing.T, file []byte, f *fault) database {
	path := filepath.Join(t.TempDir(), "shop.db")
	require.NoError(t, os.WriteFile(path, file, 0o600))
	var test *countersigntest.Database[*sqlite.Store]
	test = countersigntest.New(t, func(ctx context.Context, o countersigntest.Options) (*sqlite.Store, error) {
		return sqlite.Open(ctx, path, &sqlite.Options{Clock: o.Clock, Faults: func(commits bool) (refused, lost error) {
			if commits && !f.isSuspended.Load() && f.commits.Add(1) == f.commit {
				test.FailCommits(f.kind)
			}
			return o.Faults(commits)
		}})
	})
	return database{test, func() *Process {
		db := test.Open()
		return &Process{DB: StoreOf(db), Native: db, SQL: db.DB()}
	}}
}

func newPostgres(t *testing.T, r Recipe) database {
	test := reuse.Postgres(t)
	_, err := test.Open().Pool().Exec(t.Context(), cmp.Or(r.PostgresTables, r.Tables))
	require.NoError(t, err)
	return database{test, func() *Process {
		db := test.Open()
		handle := sql.OpenDB(placeholderConnector{stdlib.GetConnector(*db.Pool().Config().ConnConfig)})
		t.Cleanup(func() { require.NoError(t, handle.Close()) })
		inTx := func(ctx context.Context, body txBody) error {
			return db.OnSQL(handle).InTx(ctx, func(ctx context.Context, tx *postgres.SQLTx) error {
				return body(ctx, &Tx{SQL: tx.SQL, Tx: tx.Tx.Tx})
			})
		}
		return &Process{DB: &Store{store.Wrap(db), inTx}, Native: db, SQL: handle}
	}}
}

func newMongo(t *testing.T, _ Recipe) database {
	test := reuse.Mongo(t)
	return database{test, func() *Process {
		db := test.Open()
		inTx := func(ctx context.Context, body txBody) error {
			return db.InTx(ctx, func(ctx context.Context, tx *mongo.Tx) error { return body(ctx, &Tx{Tx: tx.Tx}) })
		}
		return &Process{DB: &Store{store.Wrap(db), inTx}, Native: db}
	}}
}

func queryColumn(t *testing.T, db *sql.DB, query string) (column []string) {
	rows, err := db.QueryContext(t.Context(), query)
	require.NoError(t, err)
	defer func() { _ = rows.Close() }()
	for rows.Next() {
		var value string
		require.NoError(t, rows.Scan(&value))
		column = append(column, value)
	}
	require.NoError(t, rows.Err())
	return column
}
