package postgres_test

import (
	"context"
	"database/sql"
	sqldriver "database/sql/driver"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strconv"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/idempotency"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/postgres"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A wrappingConnector wraps pgx's connections as a tracing driver does.
type wrappingConnector struct{ sqldriver.Connector }

// A fullConn has the methods of pgx's driver that a wrapper passes on.
type fullConn interface {
	sqldriver.Conn
	sqldriver.ConnBeginTx
	sqldriver.ConnPrepareContext
	sqldriver.ExecerContext
	sqldriver.QueryerContext
	sqldriver.NamedValueChecker
	sqldriver.SessionResetter
}

type wrappedConn struct{ fullConn }

func (c wrappedConn) Raw() sqldriver.Conn { return c.fullConn }

func (c wrappingConnector) Connect(ctx context.Context) (sqldriver.Conn, error) {
	conn, err := c.Connector.Connect(ctx)
	if err != nil {
		return nil, err
	}
	return wrappedConn{conn.(fullConn)}, nil
}

// withoutIdle opens a handle on a connector that has a pool.
func withoutIdle(connector sqldriver.Connector) *sql.DB {
	db := sql.OpenDB(connector)
	db.SetMaxIdleConns(0)
	return db
}

// onPlainAndWrapped runs a test with the store's connector, and with a wrapper around it.
func onPlainAndWrapped(t *testing.T, pool *pgxpool.Pool, test func(t *testing.T, db *sql.DB, isWrapped bool)) {
	for name, db := range map[string]*sql.DB{"plain": postgres.OpenDB(pool), "wrapped": withoutIdle(wrappingConnector{postgres.Connector(pool)})} {
		t.Run(name, func(t *testing.T) {
			defer func() { assert.NoError(t, db.Close()) }()
			test(t, db, name == "wrapped")
		})
	}
}

var typedShipping = occurrence.Define[int]("ship-typed", occurrence.JobOptions{})

func sellAndShip(ctx context.Context, tx *postgres.SQLTx) (int, error) {
	if _, err := tx.SQL.ExecContext(ctx, insertSaleOf, 1); err != nil {
		return 0, err
	}
	_, err := typedShipping.Record(ctx, tx, 1, nil)
	return 0, err
}

// docs/run/postgres.md lists these numbers.
func TestRoundTripsOnSQL(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	testRoundTripsOnSQL(t, suiteDatabase(t, serverDSN(t)))
}

func TestPgBouncerAddsNoRoundTripsOnSQL(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	testRoundTripsOnSQL(t, pooledDatabase(t))
}

func testRoundTripsOnSQL(t *testing.T, dsn string) {
	s := openCounted(t, dsn, "")
	onPlainAndWrapped(t, s.Pool(), func(t *testing.T, handle *sql.DB, isWrapped bool) {
		db := s.OnSQL(handle)
		ofDriver := 0 // BEGIN and COMMIT
		if isWrapped {
			ofDriver = 2
		}
		type handler = func(context.Context, *postgres.SQLTx) (int, error)
		count := func(name string, handle handler) int {
			return s.roundTrips(t, func(n int) error {
				return errorOf(once.Do(t.Context(), db, sale(fmt.Sprint(t.Name(), name, n)), handle))
			}) - ofDriver
		}
		assert.Equal(t, 3, count("typed", sellAndShip), "a typed job")
		assert.Equal(t, 2, count("typed", sellAndShip), "a duplicate")
		assert.Equal(t, 4, count("read", func(ctx context.Context, tx *postgres.SQLTx) (n int, err error) {
			if err := tx.SQL.QueryRowContext(ctx, "SELECT $1::int", 1).Scan(&n); err != nil {
				return 0, err
			}
			return sellAndShip(ctx, tx)
		}), "with a read")
		prepared, err := handle.PrepareContext(t.Context(), insertSaleOf)
		require.NoError(t, err)
		defer func() { assert.NoError(t, prepared.Close()) }()
		assert.Equal(t, 3, count("prepared", func(ctx context.Context, tx *postgres.SQLTx) (int, error) {
			return 0, errorOf(tx.SQL.StmtContext(ctx, prepared).ExecContext(ctx, 1)) //nolint:sqlclosecheck // with the transaction
		}), "with a prepared statement")
		assert.Equal(t, 4, count("described", func(ctx context.Context, tx *postgres.SQLTx) (int, error) {
			return 0, errorOf(tx.SQL.StmtContext(ctx, prepared).ExecContext(ctx, 1.0)) //nolint:sqlclosecheck // with the transaction
		}), "with an argument that needs its parameter's type")
		jobs := 0
		assert.Equal(t, 3, count("guarded", func(ctx context.Context, tx *postgres.SQLTx) (int, error) {
			if _, err := tx.SQL.ExecContext(ctx, insertSale); err != nil {
				return 0, err
			}
			jobs++
			return 0, tx.Record(ctx, "ship", fmt.Sprint(t.Name(), jobs), 1)
		}), "with a statement that needs the guard")

		route := idempotency.Handler(db, func(_ http.ResponseWriter, r *http.Request, tx *postgres.SQLTx) error {
			return errorOf(sellAndShip(r.Context(), tx))
		}, idempotency.Options{Caller: func(*http.Request) string { return "a" }, On4xx: idempotency.RollBackRows})
		assert.Equal(t, 3, s.roundTrips(t, func(n int) error {
			request := httptest.NewRequestWithContext(t.Context(), http.MethodPost, "/sales", nil)
			request.Header.Set("Idempotency-Key", fmt.Sprintf("%t-%d", isWrapped, n))
			request.Pattern = "POST /sales" // so the request also stores a link
			response := httptest.NewRecorder()
			route.ServeHTTP(response, request)
			assert.Equal(t, http.StatusOK, response.Code)
			return nil
		})-ofDriver, "an HTTP request")
	})
}

// On pgx, a caller's Commit reports a rollback. So the store needs neither the transaction's id nor its outcome.
func TestRoundTripsOfACallersTransactionOnSQL(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	s := openCounted(t, suiteDatabase(t, serverDSN(t)), "")
	count := func(db *sql.DB) int {
		defer func() { assert.NoError(t, db.Close()) }()
		return s.roundTrips(t, func(n int) error {
			own, err := db.BeginTx(t.Context(), nil)
			require.NoError(t, err)
			tx := s.TxSQL(own)
			result, err := once.In(t.Context(), tx, sale(fmt.Sprintf("%p-%d", db, n)), func(ctx context.Context) (int, error) {
				return 0, errorOf(own.ExecContext(ctx, insertSaleOf, n))
			})
			require.NoError(t, err)
			require.NoError(t, own.Commit())
			assert.False(t, tx.AsksForOutcome())
			tx.Committed()
			assert.True(t, result.AckSafe())
			return nil
		})
	}
	own, other := postgres.OpenDB(s.Pool()), stdlib.OpenDBFromPool(s.Pool())
	assert.Equal(t, 9, count(own))
	assert.Equal(t, 14, count(other))
}

// This is the transaction of occurrence.HandleTx.
func TestRoundTripsOfACompletionOnSQL(t *testing.T) {
	parallel(t)
	dsn := suiteDatabase(t, serverDSN(t))
	s := openCountedWith(t, dsn, "", &dayClock{}) // it stands still, so no lease ends
	db := postgres.OpenDB(s.Pool())
	defer func() { assert.NoError(t, db.Close()) }()
	require.NoError(t, occurrence.Configure(t.Context(), s, occurrence.ConfigureTrigger{Trigger: "ship", LiveLeases: countedCalls}))
	for n := range countedCalls {
		require.NoError(t, occurrence.RecordFollowUp(t.Context(), s, "ship", strconv.Itoa(n), n))
	}
	jobs, err := s.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{Scope: countersign.DefaultScope(), Worker: "w", Max: countedCalls})
	require.NoError(t, err)
	require.Len(t, jobs, countedCalls)
	assert.Equal(t, 4, s.roundTrips(t, func(n int) error {
		return s.OnSQL(db).InTx(t.Context(), func(ctx context.Context, tx *postgres.SQLTx) error {
			if _, err := tx.SQL.ExecContext(ctx, insertSaleOf, n); err != nil {
				return err
			}
			return jobs[n].Complete(ctx, tx)
		})
	}))
}
