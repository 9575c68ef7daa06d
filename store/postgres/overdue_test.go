package postgres_test

import (
	"context"
	"crypto/rand"
	"database/sql"
	sqldriver "database/sql/driver"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/internal/overdue"
	"github.com/countersign/countersign/store/postgres"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A rawConnector wraps connections as a tracing driver does, and shows them through the method Raw.
type rawConnector struct{ sqldriver.Connector }

type contextConn interface {
	sqldriver.Conn
	sqldriver.ConnBeginTx
	sqldriver.ExecerContext
	sqldriver.QueryerContext
}

type rawConn struct{ contextConn }

func (c rawConn) Raw() sqldriver.Conn { return c.contextConn }

func (c rawConnector) Connect(ctx context.Context) (sqldriver.Conn, error) {
	conn, err := c.Connector.Connect(ctx)
	if err != nil {
		return nil, err
	}
	return rawConn{conn.(contextConn)}, nil
}

const lateSale = "INSERT INTO countersign.sales VALUES (1)"

// waysToHang have a context without a deadline. Each returns an error if the abort has reached it.
var waysToHang = map[string]func(ctx context.Context, tx store.Backend, sleep func()) error{
	"before its first statement": func(ctx context.Context, tx store.Backend, sleep func()) error {
		sleep()
		return execAsUser(ctx, tx, lateSale)
	},
	"in a statement": func(ctx context.Context, tx store.Backend, _ func()) error {
		return execAsUser(ctx, tx, "SELECT pg_sleep(3600)")
	},
	"in a loop of statements": func(ctx context.Context, tx store.Backend, _ func()) (err error) {
		for err == nil {
			err = execAsUser(ctx, tx, lateSale+"; SELECT pg_sleep(0.05)")
		}
		return err
	},
	"in a savepoint": func(ctx context.Context, tx store.Backend, sleep func()) error {
		return errorOf(once.In(ctx, tx.(once.Tx), once.Message{Handler: "sell", ID: rand.Text()}, func(ctx context.Context) (int, error) {
			err := execAsUser(ctx, tx, lateSale)
			sleep()
			return 0, errors.Join(err, errors.New("late"))
		}))
	},
	"with open rows": func(ctx context.Context, tx store.Backend, sleep func()) (err error) {
		const query = "SELECT repeat('x', 1000) FROM generate_series(1, 50000)"
		var rows interface {
			Next() bool
			Err() error
		}
		if own := sqlOf(tx); own != nil {
			rows, err = own.QueryContext(ctx, query)
		} else {
			rows, err = tx.(*postgres.Tx).PGX.Query(ctx, query)
		}
		if err != nil {
			return nil
		}
		for hasRow := rows.Next(); hasRow; hasRow = rows.Next() {
			sleep()
		}
		return rows.Err()
	},
}

// All bodies hang at the same time, because each abort takes more than ten seconds.
func TestBodiesThatHangLoseTheirConnections(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	dsn := migratedDatabase(t, serverDSN(t))
	s := openApplication(t, setting(dsn, "pool_max_conns", "16"), postgres.Options{BusyTimeout: patience}).Store
	ofPGX := stdlib.GetConnector(*s.Pool().Config().ConnConfig)
	handles := map[string]*sql.DB{
		"OpenDB":         postgres.OpenDB(s.Pool()),
		"a wrapper":      sql.OpenDB(rawConnector{postgres.Connector(s.Pool())}),
		"pgx's driver":   sql.OpenDB(ofPGX),
		"another driver": sql.OpenDB(hidingConnector{ofPGX}),
	}
	databases := map[string]store.Transactor{"pgx": s}
	for name, handle := range handles {
		defer func() { assert.NoError(t, handle.Close()) }()
		handle.SetMaxIdleConns(0)
		handle.SetMaxOpenConns(len(waysToHang) + 1)
		databases[name] = storeOnSQL{s, handle}
	}

	// fill begins a transaction for each way to hang on each database, which takes all slots of the limiters.
	var begun, ended sync.WaitGroup
	fill := func(transact func(name, way string, db store.Transactor)) {
		for name, db := range databases {
			for way := range waysToHang {
				begun.Add(1)
				ended.Go(func() { transact(name+", "+way, way, db) })
			}
		}
		begun.Wait()
	}
	awake, wake := context.WithCancel(t.Context())
	defer wake()
	fill(func(name, way string, db store.Transactor) {
		begin := sync.OnceFunc(begun.Done)
		defer begin()
		var err error
		runner.Call(t.Context(), 8*time.Second, &err, func(ctx context.Context) error {
			body := func(ctx context.Context, tx store.Backend) error {
				begin()
				assert.Error(t, waysToHang[way](context.WithoutCancel(ctx), tx, func() { <-awake.Done() }), name)
				return nil
			}
			if way == "in a loop of statements" { // this one is never idle, so the server's limit does not end it
				return runner.InLeasedTx(ctx, db.Atomically, body)
			}
			return db.Atomically(ctx, body)
		})
		assert.ErrorIs(t, err, overdue.ErrAborted, name)
	})

	require.EventuallyWithT(t, func(t *assert.CollectT) {
		assert.Zero(t, s.Pool().Stat().AcquiredConns())
		for name, handle := range handles {
			assert.Zero(t, handle.Stats().InUse, name)
		}
		var sessions int
		assert.NoError(t, adminQuery(dsn, &sessions, `SELECT count(*) FROM pg_stat_activity WHERE datname = current_database()
			AND backend_type = 'client backend' AND xact_start IS NOT NULL AND pid <> pg_backend_pid()`))
		assert.Zero(t, sessions)
	}, patience+time.Minute, 250*time.Millisecond)

	// The late bodies wake up while others have all the connections that replace theirs.
	fill(func(name, _ string, db store.Transactor) {
		begin := sync.OnceFunc(begun.Done)
		defer begin()
		assert.NoError(t, db.Atomically(t.Context(), func(ctx context.Context, tx store.Backend) error {
			err := execAsUser(ctx, tx, "INSERT INTO countersign.sales VALUES (2)")
			begin()
			<-awake.Done()
			return err
		}), name)
	})
	wake()
	ended.Wait()
	var late, all int
	const count = "SELECT count(*) FILTER (WHERE n = 1), count(*) FROM countersign.sales"
	require.NoError(t, s.Pool().QueryRow(t.Context(), count).Scan(&late, &all))
	assert.Zero(t, late)
	assert.Equal(t, len(databases)*len(waysToHang), all)
}
