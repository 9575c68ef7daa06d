package postgres_test

import (
	"context"
	"database/sql"
	"testing"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/postgres"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// An application has a store, a handle of database/sql, and a table of its own.
type application struct {
	*postgres.Store
	db *sql.DB
}

const insertSale = "INSERT INTO countersign.sales VALUES (1)"

func openApplication(t *testing.T, dsn string, opts postgres.Options) application {
	t.Helper()
	s, err := postgres.Open(t.Context(), dsn, &opts)
	require.NoError(t, err)
	t.Cleanup(func() { _ = s.Close() })
	config, err := pgxpool.ParseConfig(dsn)
	require.NoError(t, err)
	config.MaxConns = 32
	pool, err := pgxpool.NewWithConfig(context.Background(), config)
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	db := postgres.OpenDB(pool)
	t.Cleanup(func() { _ = db.Close() })
	_, err = db.ExecContext(t.Context(), "CREATE TABLE IF NOT EXISTS countersign.sales (n int)")
	require.NoError(t, err)
	return application{s, db}
}

func (a application) count(t *testing.T, table string) (n int) {
	t.Helper()
	require.NoError(t, a.db.QueryRowContext(t.Context(), "SELECT count(*) FROM countersign."+table).Scan(&n))
	return n
}

func sale(id string) once.Message { return once.Message{Handler: "sell", ID: id} }

func sell(ctx context.Context, s *postgres.Store, id string) error {
	_, err := once.Do(ctx, s, sale(id), func(ctx context.Context, tx *postgres.Tx) (int, error) {
		_, err := tx.PGX.Exec(ctx, insertSale)
		return 0, err
	})
	return err
}

func (a application) sellOnSQL(ctx context.Context, id string) error {
	_, err := once.Do(ctx, a.OnSQL(a.db), sale(id), func(ctx context.Context, tx *postgres.SQLTx) (int, error) {
		_, err := tx.SQL.ExecContext(ctx, insertSale)
		return 0, err
	})
	return err
}

var endings = []string{"COMMIT", "ROLLBACK", "SELECT 1; END", "COMMIT AND CHAIN", "ROLLBACK AND CHAIN", "ROLLBACK; BEGIN"}

// The handlers ignore all errors, and write before and after the end.
func TestHandlerThatEndsItsTransactionWritesNothing(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	testEndingHandlers(t, suiteDatabase(t, serverDSN(t)), "cache_statement", "simple_protocol")
}

func testEndingHandlers(t *testing.T, dsn string, modes ...string) {
	for _, mode := range modes {
		app := openApplication(t, inMode(dsn, mode), postgres.Options{BusyTimeout: patience})
		ends := map[string]func(*sql.Tx) error{"Commit": (*sql.Tx).Commit, "Rollback": (*sql.Tx).Rollback}
		for _, text := range endings {
			ends[text] = func(tx *sql.Tx) error {
				_, err := tx.ExecContext(t.Context(), text)
				return err
			}
			_, err := once.Do(t.Context(), app.Store, sale("1"), func(ctx context.Context, tx *postgres.Tx) (int, error) {
				conn := tx.PGX.Conn()
				for _, statement := range []string{insertSale, text, insertSale} {
					_, _ = conn.Exec(ctx, statement)
				}
				return 0, nil
			})
			require.ErrorIs(t, err, store.ErrTxDone, text)
			require.Zero(t, app.count(t, "sales")+app.count(t, "answers"), text)
		}
		slow, err := sql.Open("pgx", inMode(dsn, mode))
		require.NoError(t, err)
		t.Cleanup(func() { _ = slow.Close() })
		for name, end := range ends {
			for _, db := range []*sql.DB{app.db, slow} {
				_, err := once.Do(t.Context(), app.OnSQL(db), sale("1"), func(ctx context.Context, tx *postgres.SQLTx) (int, error) {
					_, _ = tx.SQL.ExecContext(ctx, insertSale)
					_ = end(tx.SQL)
					_, _ = tx.SQL.ExecContext(ctx, insertSale)
					_ = tx.Record(ctx, "ship", "1", 1)
					return 0, nil
				})
				require.ErrorIs(t, err, store.ErrTxDone, name)
				require.Zero(t, app.count(t, "sales")+app.count(t, "answers")+app.count(t, "occurrences"), name)
			}
		}
	}
}

// A rewriter replaces a statement with its own text.
type rewriter string

func (r rewriter) RewriteQuery(context.Context, *pgx.Conn, string, []any) (string, []any, error) {
	return string(r), nil, nil
}

// A connTaker keeps the connection of the rows that it scans.
type connTaker struct{ conn *pgx.Conn }

func (c *connTaker) ScanRow(rows pgx.Rows) error {
	c.conn = rows.Conn()
	return nil
}

const insertSaleOf = "INSERT INTO countersign.sales VALUES ($1)"

// The handlers begin without the guard, and have written before they need it.
func TestLateGuardKeepsAHandlerFromCommitting(t *testing.T) {
	parallel(t)
	app := openApplication(t, suiteDatabase(t, serverDSN(t)), postgres.Options{BusyTimeout: patience})
	commitOnRows := func(ctx context.Context, rows pgx.Rows) {
		rows.Close()
		_, _ = rows.Conn().Exec(ctx, "COMMIT")
	}
	for name, end := range map[string]func(context.Context, pgx.Tx){
		"connection": func(ctx context.Context, tx pgx.Tx) { _, _ = tx.Conn().Exec(ctx, "COMMIT") },
		"rewriter":   func(ctx context.Context, tx pgx.Tx) { _, _ = tx.Exec(ctx, "SELECT $1", rewriter("COMMIT"), 1) },
		"rows": func(ctx context.Context, tx pgx.Tx) {
			rows, _ := tx.Query(ctx, "SELECT $1::int", 1)
			commitOnRows(ctx, rows)
		},
		"rows that were read": func(ctx context.Context, tx pgx.Tx) {
			rows, _ := tx.Query(ctx, "SELECT $1::int", 1)
			conn := rows.Conn()
			for rows.Next() {
				require.NoError(t, rows.Scan(nil))
			}
			_, _ = conn.Exec(ctx, "COMMIT")
		},
		"rows that have failed": func(ctx context.Context, tx pgx.Tx) {
			rows, _ := tx.Query(ctx, "SELECT $1::int", 1)
			conn := rows.Conn()
			require.True(t, rows.Next())
			require.Error(t, rows.Scan(nil, nil))
			_, _ = conn.Exec(ctx, "COMMIT")
		},
		"scanner of rows": func(ctx context.Context, tx pgx.Tx) {
			rows, _ := tx.Query(ctx, "SELECT $1::int", 1)
			taken, err := pgx.CollectOneRow(rows, pgx.RowTo[connTaker])
			require.NoError(t, err)
			_, _ = taken.conn.Exec(ctx, "COMMIT")
		},
		"scanner of a row": func(ctx context.Context, tx pgx.Tx) {
			var taken connTaker
			require.NoError(t, tx.QueryRow(ctx, "SELECT $1::int", 1).Scan(&taken))
			_, _ = taken.conn.Exec(ctx, "COMMIT")
		},
		"batch": func(ctx context.Context, tx pgx.Tx) {
			batch := &pgx.Batch{}
			batch.Queue("SELECT $1::int", 1)
			results := tx.SendBatch(ctx, batch)
			rows, _ := results.Query()
			_ = results.Close()
			commitOnRows(ctx, rows)
		},
		"after a failure": func(ctx context.Context, tx pgx.Tx) {
			_, _ = tx.Exec(ctx, "SELECT 1 / $1", 0)
			_, _ = tx.Conn().Exec(ctx, "ROLLBACK AND CHAIN")
		},
	} {
		app.ForgetGuardNeed()
		_, err := once.Do(t.Context(), app.Store, sale("1"), func(ctx context.Context, tx *postgres.Tx) (int, error) {
			_, err := tx.PGX.Exec(ctx, insertSaleOf, 1)
			require.NoError(t, err)
			end(ctx, tx.PGX)
			return 0, nil
		})
		require.ErrorIs(t, err, store.ErrTxDone, name)
		require.Zero(t, app.count(t, "sales")+app.count(t, "answers"), name)
	}
}

func TestLateGuardSurvivesARollbackToASavepoint(t *testing.T) {
	parallel(t)
	app := openApplication(t, suiteDatabase(t, serverDSN(t)), postgres.Options{BusyTimeout: patience})
	require.NoError(t, app.InTx(t.Context(), func(ctx context.Context, tx *postgres.Tx) error {
		_, err := once.In(ctx, tx, sale("1"), func(ctx context.Context) (int, error) {
			_, err := tx.PGX.Exec(ctx, insertSale)
			require.NoError(t, err)
			return 0, assert.AnError
		})
		require.ErrorIs(t, err, assert.AnError)
		_, err = tx.PGX.Exec(ctx, insertSaleOf, 2)
		return err
	}))
	assert.Equal(t, 1, app.count(t, "sales"))
}

func TestPanicAndEndedContextWriteNothing(t *testing.T) {
	parallel(t)
	app := openApplication(t, suiteDatabase(t, serverDSN(t)), postgres.Options{BusyTimeout: patience})
	var kept *postgres.Tx
	for _, inTx := range []func(context.Context, func(context.Context, *postgres.Tx) error) error{
		app.InTx,
		func(ctx context.Context, body func(context.Context, *postgres.Tx) error) error {
			return app.OnSQL(app.db).InTx(ctx, func(ctx context.Context, tx *postgres.SQLTx) error { return body(ctx, tx.Tx) })
		},
	} {
		run := func(ctx context.Context, end func()) error {
			return inTx(ctx, func(ctx context.Context, tx *postgres.Tx) error {
				kept = tx
				require.NoError(t, tx.Record(ctx, "ship", "1", 1))
				end()
				return tx.Record(t.Context(), "ship", "2", 1)
			})
		}
		require.Panics(t, func() { _ = run(t.Context(), func() { panic("mine") }) })
		require.ErrorIs(t, kept.Record(t.Context(), "ship", "3", 1), store.ErrTxDone)
		ctx, cancel := context.WithCancel(t.Context())
		require.ErrorIs(t, run(ctx, cancel), context.Canceled)
		require.ErrorIs(t, kept.Record(t.Context(), "ship", "3", 1), store.ErrTxDone)
		assert.Zero(t, app.count(t, "occurrences"))
	}
}

func TestPGXRefusesToEndTheTransaction(t *testing.T) {
	parallel(t)
	app := openApplication(t, suiteDatabase(t, serverDSN(t)), postgres.Options{BusyTimeout: patience})
	require.NoError(t, app.InTx(t.Context(), func(ctx context.Context, tx *postgres.Tx) error {
		for _, text := range endings {
			_, err := tx.PGX.Exec(ctx, insertSale+";"+text, pgx.QueryExecModeSimpleProtocol)
			require.ErrorIs(t, err, store.ErrTxDone)
			require.ErrorIs(t, tx.PGX.QueryRow(ctx, text).Scan(), pgx.ErrTxClosed)
			batch := &pgx.Batch{}
			batch.Queue(text)
			require.ErrorIs(t, tx.PGX.SendBatch(ctx, batch).Close(), pgx.ErrTxClosed)
		}
		_, err := tx.PGX.Exec(ctx, insertSale)
		return err
	}))
	assert.Equal(t, 1, app.count(t, "sales"))
}

func TestControlsTransaction(t *testing.T) {
	for _, text := range []string{"rollback -- to a", "/* /* */ */ abort", ";commit", "SELECT ';'; rollback work", "SELECT a$b$; end", "PREPARE TRANSACTION 'a'"} {
		assert.True(t, postgres.ControlsTransaction(text), text)
	}
	for _, text := range []string{
		"", "ROLLBACK WORK /**/ TO a", "SELECT '; commit'", `SELECT E'\'; commit'`, `SELECT "; end"`, "SELECT 1 -- ; end", "end_of_day",
		"DO $a$ BEGIN PERFORM $$;$$; END $a$", "PREPARE a AS SELECT 1", "CREATE FUNCTION f() RETURNS int BEGIN ATOMIC SELECT 1; END",
	} {
		assert.False(t, postgres.ControlsTransaction(text), text)
	}
}

func TestCallersTransactionEndedByText(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	app := openApplication(t, suiteDatabase(t, serverDSN(t)), postgres.Options{BusyTimeout: patience})
	ctx := t.Context()
	_, err := app.CreateOwner(ctx, durable.CreateOwner{Owner: "a", Mode: durable.EventHistory})
	require.NoError(t, err)
	check := func(bound *postgres.Tx, end, commit func()) {
		res, err := bound.CommitOwner(ctx, commitTo("a", 0))
		assert.NoError(t, err)
		end()
		assert.ErrorIs(t, bound.RecordAnswer(ctx, once.Record{Key: once.Key{Handler: "sell", ID: "1"}, Answer: []byte("1")}), store.ErrTxDone)
		commit()
		bound.Committed()
		assert.False(t, res.AckSafe())
		assert.Zero(t, app.count(t, "answers"))
	}
	for _, text := range []string{"ROLLBACK", "ROLLBACK AND CHAIN"} {
		native, err := app.Pool().Begin(ctx)
		require.NoError(t, err)
		check(app.Tx(native), func() { _, _ = native.Exec(ctx, text) }, func() { _ = native.Commit(ctx) })
		standard, err := app.db.BeginTx(ctx, nil)
		require.NoError(t, err)
		check(app.TxSQL(standard), func() { _, _ = standard.ExecContext(ctx, text) }, func() { _ = standard.Commit() })
	}
}
