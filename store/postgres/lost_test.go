package postgres_test

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/storetest/netfault"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// behindProxy returns an application whose store and handle connect through a proxy.
func behindProxy(t *testing.T, dsn string) (application, *netfault.Proxy) {
	proxy, err := netfault.Listen("")
	require.NoError(t, err)
	t.Cleanup(func() { _ = proxy.Close() })
	config, err := pgxpool.ParseConfig(dsn)
	require.NoError(t, err)
	config.ConnConfig.DialFunc = proxy.DialContext
	pool, err := pgxpool.NewWithConfig(t.Context(), config)
	require.NoError(t, err)
	s, err := openOn(t.Context(), pool, &postgres.Options{BusyTimeout: patience, PollOnly: true})
	require.NoError(t, err)
	handles, err := pgxpool.NewWithConfig(t.Context(), config.Copy())
	require.NoError(t, err)
	t.Cleanup(handles.Close)
	db := postgres.OpenDB(handles)
	t.Cleanup(func() { assert.NoError(t, errors.Join(db.Close(), s.Close())) })
	return application{s.Store, db}, proxy
}

const selectSales = "SELECT n FROM countersign.sales"

var pgxCalls = map[string]func(context.Context, pgx.Tx) error{
	"exec":       func(ctx context.Context, tx pgx.Tx) error { return errorOf(tx.Exec(ctx, selectSales)) },
	"parameters": func(ctx context.Context, tx pgx.Tx) error { return errorOf(tx.Exec(ctx, "SELECT $1::int", 1)) },
	"row":        func(ctx context.Context, tx pgx.Tx) error { return tx.QueryRow(ctx, selectSales).Scan(nil) },
	"rows": func(ctx context.Context, tx pgx.Tx) error {
		rows, _ := tx.Query(ctx, selectSales)
		return errorOf(pgx.CollectRows(rows, pgx.RowTo[int]))
	},
	"batch": func(ctx context.Context, tx pgx.Tx) error {
		batch := &pgx.Batch{}
		batch.Queue(selectSales)
		batch.Queue(selectSales).QueryRow(func(row pgx.Row) error { return row.Scan(nil) })
		return tx.SendBatch(ctx, batch).Close()
	},
	"copy": func(ctx context.Context, tx pgx.Tx) error {
		return errorOf(tx.CopyFrom(ctx, pgx.Identifier{"countersign", "sales"}, []string{"n"}, pgx.CopyFromRows([][]any{{0}})))
	},
	"savepoint": func(ctx context.Context, tx pgx.Tx) error {
		return pgx.BeginFunc(ctx, tx, func(pgx.Tx) error { return nil })
	},
	"large object": func(ctx context.Context, tx pgx.Tx) error {
		objects := tx.LargeObjects()
		id, err := objects.Create(ctx, 0)
		if err != nil {
			return err
		}
		return objects.Unlink(ctx, id)
	},
	"later statement": func(ctx context.Context, tx pgx.Tx) error {
		_, _ = tx.Exec(ctx, selectSales)
		return errorOf(tx.Exec(ctx, selectSales))
	},
}

var sqlCalls = map[string]func(context.Context, *sql.Tx) error{
	"exec": func(ctx context.Context, tx *sql.Tx) error { return errorOf(tx.ExecContext(ctx, selectSales)) },
	"row": func(ctx context.Context, tx *sql.Tx) error {
		return tx.QueryRowContext(ctx, selectSales).Scan(new(int))
	},
	"prepared": func(ctx context.Context, tx *sql.Tx) error {
		prepared, err := tx.PrepareContext(ctx, selectSales) //nolint:sqlclosecheck // with the transaction
		if err != nil {
			return err
		}
		return errorOf(prepared.ExecContext(ctx))
	},
}

// The reply to a body's call is lost at its beginning, and then at some later bytes. Each time the body runs again, and commits once.
func TestBodyRunsAgainAfterALostConnection(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	dsn := suiteDatabase(t, serverDSN(t))
	direct := openApplication(t, dsn, postgres.Options{BusyTimeout: patience})
	sold := 0
	for _, mode := range []string{"cache_statement", "simple_protocol"} {
		app, proxy := behindProxy(t, inMode(dsn, mode))
		check := func(name string, inTx func(ctx context.Context, cut func(call func() error) error) error) {
			for _, bytes := range []int64{0, 30} {
				runs, hasFailed := 0, false
				require.NoError(t, inTx(t.Context(), func(call func() error) error {
					if runs++; runs > 1 {
						return call()
					}
					defer proxy.CutAfter(netfault.ToClient, bytes).Disarm()
					err := call()
					hasFailed = err != nil
					return err
				}), "%s, %s, after %d bytes", mode, name, bytes)
				require.True(t, hasFailed || bytes > 0, name)
				sold++
				require.Equal(t, sold, direct.count(t, "sales WHERE n = 1"), name)
			}
		}
		for name, call := range pgxCalls {
			check(name, func(ctx context.Context, cut func(func() error) error) error {
				return app.InTx(ctx, func(ctx context.Context, tx *postgres.Tx) error {
					if _, err := tx.PGX.Exec(ctx, insertSale); err != nil {
						return err
					}
					return cut(func() error { return call(ctx, tx.PGX) })
				})
			})
		}
		for name, call := range sqlCalls {
			check("sql "+name, func(ctx context.Context, cut func(func() error) error) error {
				return app.OnSQL(app.db).InTx(ctx, func(ctx context.Context, tx *postgres.SQLTx) error {
					if _, err := tx.SQL.ExecContext(ctx, insertSale); err != nil {
						return err
					}
					return cut(func() error { return call(ctx, tx.SQL) })
				})
			})
		}
	}
}

func TestLostCommitOfACallerHasAnUnknownOutcome(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	dsn := suiteDatabase(t, serverDSN(t))
	direct := openApplication(t, dsn, postgres.Options{BusyTimeout: patience})
	app, proxy := behindProxy(t, dsn)
	for i, begin := range []beginner{beginPgx, beginSQL} {
		bound, commit, _, err := begin(t.Context(), app.Store)
		require.NoError(t, err)
		require.NoError(t, bound.Record(t.Context(), "ship", fmt.Sprint(i), 1))
		proxy.LoseReply([]byte("commit"))
		assert.ErrorIs(t, postgres.Classify(commit()), countersign.ErrUnknownOutcome)
		assert.Equal(t, i+1, direct.count(t, "occurrences"))
	}
}

// The handlers lose the error of a request that has waited for a lock in vain.
func TestHiddenLockTimeoutPostponesTheJob(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	dsn := suiteDatabase(t, serverDSN(t))
	app := openApplication(t, dsn, postgres.Options{BusyTimeout: patience})
	hasty, err := postgres.New(t.Context(), app.Pool(), &postgres.Options{BusyTimeout: 500 * time.Millisecond})
	require.NoError(t, err)
	defer func() { assert.NoError(t, hasty.Close()) }()
	message := relay.Message{Kind: "placed", Key: "customer", Payload: []byte("1")}
	require.NoError(t, relay.Send(t.Context(), app.Store, message))
	holder, err := app.Pool().Begin(t.Context())
	require.NoError(t, err)
	defer func() { assert.NoError(t, holder.Rollback(t.Context())) }()
	require.NoError(t, relay.Send(t.Context(), app.Tx(holder), message))

	onPGX := func(ctx context.Context, tx *postgres.Tx) error {
		_ = relay.Send(ctx, tx, message)
		return errorOf(tx.PGX.Exec(ctx, insertSaleOf, 1))
	}
	handlers := map[string]func(context.Context) error{
		"pgx": func(ctx context.Context) error {
			err := hasty.InTx(ctx, onPGX)
			assert.ErrorAs(t, err, new(*store.BusyError))
			return err
		},
		"replaced": func(ctx context.Context) error {
			return hasty.InTx(ctx, func(ctx context.Context, tx *postgres.Tx) error {
				assert.Error(t, onPGX(ctx, tx))
				return assert.AnError
			})
		},
		"sql": func(ctx context.Context) error {
			err := hasty.OnSQL(app.db).InTx(ctx, func(ctx context.Context, tx *postgres.SQLTx) error {
				_ = relay.Send(ctx, tx, message)
				return errorOf(tx.SQL.PrepareContext(ctx, insertSaleOf)) //nolint:sqlclosecheck // it fails
			})
			assert.ErrorAs(t, err, new(*store.BusyError))
			return err
		},
	}
	for name, handle := range handlers {
		worker := occurrence.NewWorker(app.Store, countersign.DefaultScope(), occurrence.WorkerOptions{})
		worker.Handle(name, func(ctx context.Context, _ occurrence.Claimed) error { return handle(ctx) })
		_, err := occurrence.Define[int](name, occurrence.JobOptions{Attempts: 1}).Record(t.Context(), app.Store, 1, nil)
		require.NoError(t, err)
		handled, err := worker.RunDue(t.Context())
		require.NoError(t, err)
		assert.Empty(t, handled.Failed, name)
		assert.NotEmpty(t, handled.Postponed, name)
	}
}
