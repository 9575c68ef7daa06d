package postgres_test

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/postgres"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// onEachHandle is [onHookedHandles] that also has a handle of pgx's own, on the slow path.
func onEachHandle(t *testing.T, tracer pgx.QueryTracer, test func(*testing.T, application)) {
	onHandles(t, tracer, true, test)
}

// onHookedHandles runs a test on an application without rows, with the store's connector and with a wrapper around it.
// The store has recorded jobs of the kind "ship" before, so it defers their inserts.
func onHookedHandles(t *testing.T, tracer pgx.QueryTracer, test func(*testing.T, application)) {
	onHandles(t, tracer, false, test)
}

func onHandles(t *testing.T, tracer pgx.QueryTracer, hasSlowPath bool, test func(*testing.T, application)) {
	dsn := suiteDatabase(t, serverDSN(t))
	app := openApplication(t, dsn, postgres.Options{BusyTimeout: patience})
	config, err := pgxpool.ParseConfig(dsn)
	require.NoError(t, err)
	config.ConnConfig.Tracer = tracer
	pool, err := pgxpool.NewWithConfig(t.Context(), config)
	require.NoError(t, err)
	defer pool.Close()
	run := func(t *testing.T, db *sql.DB, _ bool) {
		pool.Reset() // so that each handle prepares its statements
		for n := range 3 {
			require.NoError(t, errorOf(once.Do(t.Context(), app.Store, sale(fmt.Sprint("early", n)), func(ctx context.Context, tx *postgres.Tx) (int, error) {
				return 0, tx.Record(ctx, "ship", fmt.Sprint("early", n), 1)
			})))
		}
		_, err := app.db.ExecContext(t.Context(), "DELETE FROM countersign.sales; DELETE FROM countersign.answers; "+
			"DELETE FROM countersign.occurrences; DELETE FROM countersign.occurrence_ids")
		require.NoError(t, err)
		app.ForgetGuardNeed()
		test(t, application{app.Store, db})
	}
	onPlainAndWrapped(t, pool, run)
	if hasSlowPath {
		t.Run("slow path", func(t *testing.T) {
			db := stdlib.OpenDB(*config.ConnConfig)
			defer func() { assert.NoError(t, db.Close()) }()
			run(t, db, false)
		})
	}
}

func (a application) handleOnSQL(t *testing.T, id string, handle func(context.Context, *postgres.SQLTx) error) error {
	return errorOf(once.Do(t.Context(), a.OnSQL(a.db), sale(id), func(ctx context.Context, tx *postgres.SQLTx) (int, error) {
		return 0, handle(ctx, tx)
	}))
}

func TestStatementsOnSQLFollowTheRequestsBeforeThem(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	onEachHandle(t, nil, testStatementsFollowRequests)
}

func testStatementsFollowRequests(t *testing.T, app application) {
	const countJobs = "SELECT count(*) FROM countersign.occurrences WHERE number > $1"
	app.db.SetMaxIdleConns(1)
	early, err := app.db.PrepareContext(t.Context(), countJobs)
	require.NoError(t, err)
	defer func() { assert.NoError(t, early.Close()) }()
	require.NoError(t, app.handleOnSQL(t, "1", func(ctx context.Context, tx *postgres.SQLTx) error {
		bound := tx.SQL.StmtContext(ctx, early)
		defer func() { assert.NoError(t, bound.Close()) }()
		var seen int
		require.NoError(t, tx.Record(ctx, "ship", "1", 1))
		require.NoError(t, tx.SQL.QueryRowContext(ctx, countJobs, 0).Scan(&seen))
		assert.Equal(t, 1, seen)
		require.NoError(t, tx.Record(ctx, "ship", "2", 1))
		require.NoError(t, bound.QueryRowContext(ctx, 0).Scan(&seen))
		assert.Equal(t, 2, seen)

		require.NoError(t, tx.Record(ctx, "ship", "kept", 1))
		require.NoError(t, errorOf(tx.SQL.ExecContext(ctx, "SAVEPOINT mine")))
		require.NoError(t, tx.Record(ctx, "ship", "undone", 1))
		return errorOf(tx.SQL.ExecContext(ctx, "ROLLBACK TO mine"))
	}))
	assert.Equal(t, 3, app.count(t, "occurrences"))
	assert.Zero(t, app.count(t, "occurrences WHERE idempotency_id = 'undone'"))
}

func TestLateGuardKeepsAHandlerOnSQLFromCommitting(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	onEachHandle(t, nil, testLateGuardOnSQL)
}

// The handlers ignore all errors, and have written before they need the guard.
func testLateGuardOnSQL(t *testing.T, app application) {
	ctx := t.Context()
	prepared, err := app.db.PrepareContext(ctx, "COMMIT")
	require.NoError(t, err)
	defer func() { assert.NoError(t, prepared.Close()) }()
	ends := map[string]func(*sql.Tx){
		"Commit":   func(tx *sql.Tx) { assert.Error(t, tx.Commit()) },
		"Rollback": func(tx *sql.Tx) { assert.NoError(t, tx.Rollback()) },
		"prepared": func(tx *sql.Tx) { _, _ = tx.StmtContext(ctx, prepared).ExecContext(ctx) }, //nolint:sqlclosecheck // with the transaction
		"query":    func(tx *sql.Tx) { _ = tx.QueryRowContext(ctx, "COMMIT").Scan() },
		"rewriter": func(tx *sql.Tx) { _, _ = tx.ExecContext(ctx, "SELECT $1", rewriter("COMMIT"), 1) },
		"script": func(tx *sql.Tx) {
			_, _ = tx.ExecContext(ctx, "SELECT $1::int; COMMIT", pgx.QueryExecModeSimpleProtocol, 1)
		},
		"after a failure": func(tx *sql.Tx) {
			_, _ = tx.ExecContext(ctx, "SELECT 1 / $1", 0)
			_, _ = tx.ExecContext(ctx, "ROLLBACK AND CHAIN")
		},
	}
	for _, text := range endings {
		ends[text] = func(tx *sql.Tx) { _, _ = tx.ExecContext(ctx, text) }
	}
	for name, end := range ends {
		app.ForgetGuardNeed()
		err := app.handleOnSQL(t, "1", func(ctx context.Context, tx *postgres.SQLTx) error {
			require.NoError(t, errorOf(tx.SQL.ExecContext(ctx, insertSaleOf, 1)))
			end(tx.SQL)
			_, _ = tx.SQL.ExecContext(ctx, insertSaleOf, 2)
			return nil
		})
		require.ErrorIs(t, err, store.ErrTxDone, name)
		require.Zero(t, app.count(t, "sales")+app.count(t, "answers"), name)
	}
}

// The slow path holds a write back only beside open rows. The body's statements can overtake it then.
func TestWriteBesideOpenRowsOnSQLFollowsItsSavepoint(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	onEachHandle(t, nil, func(t *testing.T, app application) {
		send := func(last string) error {
			return app.OnSQL(app.db).InTx(t.Context(), func(ctx context.Context, tx *postgres.SQLTx) error {
				require.NoError(t, errorOf(tx.SQL.ExecContext(ctx, "SAVEPOINT mine")))
				rows, err := tx.SQL.QueryContext(ctx, "SELECT generate_series(1, 3)") //nolint:rowserrcheck // none is read
				require.NoError(t, err)
				require.NoError(t, relay.Send(ctx, tx, relay.Message{Kind: "placed"}))
				require.NoError(t, rows.Close())
				return errorOf(tx.SQL.ExecContext(ctx, last))
			})
		}
		before := app.count(t, "outbox")
		if err := send("ROLLBACK TO mine"); strings.HasSuffix(t.Name(), "slow_path") {
			require.ErrorAs(t, err, new(*store.StatementError))
		} else {
			require.NoError(t, err)
		}
		assert.Equal(t, before, app.count(t, "outbox"))
		require.NoError(t, send("RELEASE mine"))
		assert.Equal(t, before+1, app.count(t, "outbox"))
	})
}

// A panicker is a tracer that panics inside a request, as other code of the user's can.
type panicker struct {
	statementCounter
	isArmed bool
}

func (p *panicker) TraceBatchStart(ctx context.Context, _ *pgx.Conn, _ pgx.TraceBatchStartData) context.Context {
	if p.isArmed {
		p.isArmed = false
		panic("mine")
	}
	return ctx
}

func TestPanicInARequestOnSQLFreesTheConnection(t *testing.T) {
	parallel(t)
	tracer := &panicker{}
	onEachHandle(t, tracer, func(t *testing.T, app application) {
		assert.PanicsWithValue(t, "mine", func() {
			_ = app.OnSQL(app.db).InTx(t.Context(), func(ctx context.Context, tx *postgres.SQLTx) error {
				tracer.isArmed = true
				return errorOf(tx.LockMessage(ctx, once.Key{Handler: "sell", ID: "1"}))
			})
		})
		assert.Zero(t, app.db.Stats().InUse)
	})
}

func TestConflictOfADeferredJobReachesTheHandlerOnSQL(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	onEachHandle(t, nil, func(t *testing.T, app application) {
		require.NoError(t, app.handleOnSQL(t, "0", func(ctx context.Context, tx *postgres.SQLTx) error {
			return tx.Record(ctx, "ship", "1", "first")
		}))
		var results []error
		require.NoError(t, app.handleOnSQL(t, "1", func(ctx context.Context, tx *postgres.SQLTx) error {
			results = append(results, tx.Record(ctx, "ship", "1", "second"))
			return errorOf(tx.SQL.ExecContext(ctx, insertSaleOf, 1))
		}))
		require.Len(t, results, 2)
		assert.ErrorAs(t, results[1], new(*occurrence.IDConflictError))
		assert.Equal(t, 1, app.count(t, "sales"))
	})
}

// The request's context ends before anything is sent, so BEGIN is lost with it.
func TestNoStatementOnSQLRunsAfterTheFirstRequestHasFailed(t *testing.T) {
	parallel(t)
	tracer := &batchCanceller{}
	onHookedHandles(t, tracer, func(t *testing.T, app application) {
		err := app.OnSQL(app.db).InTx(t.Context(), func(ctx context.Context, tx *postgres.SQLTx) error {
			request, cancel := context.WithCancel(ctx)
			defer cancel()
			tracer.cancel = cancel
			_, failure := tx.LockMessage(request, once.Key{Handler: "sell", ID: "1"})
			require.Error(t, failure)
			return errorOf(tx.SQL.ExecContext(ctx, insertSaleOf, 1))
		})
		require.ErrorAs(t, err, new(*store.NotTakenError))
		assert.Zero(t, app.count(t, "sales"))
	})
}

// A batchCanceller ends a context when a batch begins.
type batchCanceller struct {
	statementCounter
	cancel func()
}

func (c *batchCanceller) TraceBatchStart(ctx context.Context, _ *pgx.Conn, _ pgx.TraceBatchStartData) context.Context {
	c.cancel()
	return ctx
}

// A listingTracer lists the statements that have ended, and those that were prepared.
type listingTracer struct{ ended, prepared []string }

func (l *listingTracer) TraceQueryStart(ctx context.Context, _ *pgx.Conn, data pgx.TraceQueryStartData) context.Context {
	return context.WithValue(ctx, l, data.SQL)
}

func (l *listingTracer) TraceQueryEnd(ctx context.Context, _ *pgx.Conn, _ pgx.TraceQueryEndData) {
	text, _ := ctx.Value(l).(string) // pgx also calls this for the rows of a batch
	l.ended = append(l.ended, text)
}

func (l *listingTracer) TracePrepareStart(ctx context.Context, _ *pgx.Conn, data pgx.TracePrepareStartData) context.Context {
	return context.WithValue(ctx, l, data.SQL)
}

func (l *listingTracer) TracePrepareEnd(ctx context.Context, _ *pgx.Conn, _ pgx.TracePrepareEndData) {
	l.prepared = append(l.prepared, ctx.Value(l).(string))
}

func TestTracerOfTheUserSeesTheStatementsOnSQL(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	tracer := &listingTracer{}
	onEachHandle(t, tracer, func(t *testing.T, app application) {
		*tracer = listingTracer{}
		require.NoError(t, app.handleOnSQL(t, "1", func(ctx context.Context, tx *postgres.SQLTx) error {
			return errorOf(tx.SQL.ExecContext(ctx, insertSaleOf, 1))
		}))
		const afterwards = "SELECT $1::int"
		require.NoError(t, errorOf(app.db.ExecContext(t.Context(), afterwards, 1)))
		assert.Subset(t, tracer.ended, []string{insertSaleOf, afterwards})
		assert.Subset(t, tracer.prepared, []string{insertSaleOf, afterwards})
	})
}

// A tenantTracer runs a statement before each batch, as for row-level security.
type tenantTracer struct {
	statementCounter
	results []error
}

func (tr *tenantTracer) TraceBatchStart(ctx context.Context, conn *pgx.Conn, _ pgx.TraceBatchStartData) context.Context {
	tr.results = append(tr.results, errorOf(conn.Exec(context.Background(), "SELECT set_config('shop.tenant', $1, false)", "north")))
	return ctx
}

func TestTracerOnSQLCanRunStatements(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	tracer := &tenantTracer{}
	onEachHandle(t, tracer, func(t *testing.T, app application) {
		require.NoError(t, app.handleOnSQL(t, "1", func(ctx context.Context, tx *postgres.SQLTx) error {
			require.NoError(t, tx.Record(ctx, "ship", "1", 1))
			var tenant string
			require.NoError(t, tx.SQL.QueryRowContext(ctx, "SHOW shop.tenant").Scan(&tenant))
			assert.Equal(t, "north", tenant)
			return errorOf(tx.SQL.ExecContext(ctx, insertSale))
		}))
		assert.NoError(t, errors.Join(tracer.results...))
		assert.Equal(t, 1, app.count(t, "sales"))
	})
}

// The trace of the protocol formats each value that is sent or received.
func TestStatementWithoutParametersOnSQLStartsNoTrace(t *testing.T) {
	parallel(t)
	onHookedHandles(t, nil, func(t *testing.T, app application) {
		require.NoError(t, app.handleOnSQL(t, "1", func(ctx context.Context, tx *postgres.SQLTx) error {
			_, err := tx.SQL.ExecContext(ctx, insertSale)
			assert.False(t, tx.TracesProtocol())
			return err
		}))
	})
}

func TestTransactionOnSQLEndsWithItsBody(t *testing.T) {
	parallel(t)
	onEachHandle(t, nil, func(t *testing.T, app application) {
		for _, failure := range []error{nil, assert.AnError} {
			var kept *sql.Tx
			require.ErrorIs(t, app.OnSQL(app.db).InTx(t.Context(), func(ctx context.Context, tx *postgres.SQLTx) error {
				kept = tx.SQL
				require.NoError(t, errorOf(tx.SQL.ExecContext(ctx, insertSaleOf, 1)))
				return failure
			}), failure)
			require.ErrorIs(t, errorOf(kept.ExecContext(t.Context(), insertSaleOf, 2)), sql.ErrTxDone)
		}
		assert.Equal(t, 1, app.count(t, "sales"))
		assert.Zero(t, app.db.Stats().InUse)
	})
}

// To prepare waits for a locked table. The first statement of a transaction must have the limit already.
func TestLockedTableMakesATransactionOnSQLBusy(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	onEachHandle(t, nil, func(t *testing.T, app application) {
		db := impatient(t, app.Store).OnSQL(app.db)
		holder, err := app.Pool().Begin(t.Context())
		require.NoError(t, err)
		defer func() { assert.NoError(t, holder.Rollback(t.Context())) }()
		require.NoError(t, errorOf(holder.Exec(t.Context(), "LOCK countersign.sales, countersign.answers")))
		require.ErrorAs(t, errorOf(once.Do(t.Context(), db, sale("1"), sellAndShip)), new(*store.BusyError))
		err = db.InTx(t.Context(), func(ctx context.Context, tx *postgres.SQLTx) error {
			return errorOf(tx.SQL.PrepareContext(ctx, insertSaleOf)) //nolint:sqlclosecheck // it fails
		})
		require.ErrorAs(t, postgres.Classify(err), new(*store.BusyError))
	})
}
