package postgres_test

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/testing/backendtest"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/postgres"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// What a role may do. A hosted database gives nobody the rights of a superuser.
const (
	ownsDatabase = "ALTER DATABASE {database} OWNER TO {role}"
	ownsSchema   = "CREATE SCHEMA countersign AUTHORIZATION {role}"
	hasGrants    = "GRANT USAGE ON SCHEMA countersign TO {role}; GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA countersign TO {role}"
)

// asRole creates a role with some rights, and returns the connection string with which it logs in to the database of admin.
func asRole(t *testing.T, admin, rights string) string {
	t.Helper()
	config, err := pgx.ParseConfig(admin)
	require.NoError(t, err)
	role := newName()
	fill := strings.NewReplacer("{role}", role, "{database}", config.Database).Replace
	require.NoError(t, adminExec(admin, fill("CREATE ROLE {role} LOGIN PASSWORD 'secret'; "+rights)))
	t.Cleanup(func() {
		assert.NoError(t, adminExec(admin, fill("REASSIGN OWNED BY {role} TO CURRENT_USER; DROP OWNED BY {role}; DROP ROLE {role}")))
	})
	return setting(setting(admin, "user", role), "password", "secret")
}

func TestServiceWithoutASuperuser(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	for name, c := range map[string]struct {
		rights, pooler string
		mode           pgx.QueryExecMode
		hears          bool
	}{
		"owner of the database":                 {ownsDatabase, "", pgx.QueryExecModeCacheStatement, true},
		"grants":                                {hasGrants, "", pgx.QueryExecModeCacheStatement, true},
		"grants, session mode":                  {hasGrants, bySession, pgx.QueryExecModeCacheStatement, true},
		"grants, transaction mode":              {hasGrants, byRoundRobin, pgx.QueryExecModeCacheDescribe, false},
		"owner of the schema, transaction mode": {ownsSchema, byTransaction, pgx.QueryExecModeCacheDescribe, false},
		"owner, with prepared statements":       {ownsDatabase, withTracking, pgx.QueryExecModeCacheStatement, false},
	} {
		t.Run(name, func(t *testing.T) {
			newDatabase := emptyDatabase
			if c.rights == hasGrants {
				newDatabase = suiteDatabase
			}
			dsn := asRole(t, newDatabase(t, serverDSN(t)), c.rights)
			if c.pooler != "" {
				dsn = ownPooler(t, dsn, c.pooler)
			}
			db := openUntilEnd(t, setting(dsn, "pool_max_conns", "10"))
			assert.Equal(t, c.mode, modeOf(db))
			require.NoError(t, postgres.Migrate(t.Context(), db.Pool(), nil))
			assert.Empty(t, runShop(t, db, func(call func() error) error { return call() }), "the log")
			if c.hears {
				hears(t, db)
			}
			assert.Equal(t, c.hears, db.Hearing())
		})
	}
}

// The pool is larger than the limit. Calls can fail, but they say why, and all work gets done once.
func TestServiceWithALowConnectionLimit(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	dsn := asRole(t, suiteDatabase(t, serverDSN(t)), hasGrants+"; ALTER ROLE {role} CONNECTION LIMIT 3")
	runShop(t, openUntilEnd(t, setting(dsn, "pool_max_conns", "10")), func(call func() error) error {
		for started := time.Now(); ; time.Sleep(10 * time.Millisecond) {
			err := call()
			isAtLimit := errors.As(err, new(*store.UnavailableError)) && strings.Contains(err.Error(), "pool_max_conns")
			if !isAtLimit || time.Since(started) > patience {
				return err
			}
		}
	})
}

var (
	invoiceJob   = occurrence.Define[string]("invoice", occurrence.JobOptions{})
	shipmentFlow = flow.Define[string, string]("shipment", flow.Options{})
)

// runShop takes some orders through a whole service, prunes them, and returns the warnings of the log. All calls go through try.
func runShop(t *testing.T, db *postgres.Store, try func(call func() error) error) (warnings string) {
	const orders = 4
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	var log bytes.Buffer
	var invoiced, packed atomic.Int64
	var published sync.Map
	service := app.New(db, app.Options{
		Keep:   time.Hour,
		Logger: slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelWarn})),
		Publisher: relay.PublisherFunc(func(_ context.Context, p relay.Publication) error {
			published.Store(string(p.Effect.Payload.Bytes), true)
			return nil
		}),
	})
	occurrence.HandleTx(invoiceJob, service.Worker, db, func(ctx context.Context, tx *postgres.Tx, order string, _ occurrence.Claimed) error {
		invoiced.Add(1)
		return relay.Send(ctx, tx, relay.Message{Kind: "invoiced", Key: order, Payload: []byte(order)})
	})
	shipmentFlow.Handle(service.Worker, func(f *flow.Run, order string) (string, error) {
		return flow.Tx(f, db, "pack", func(context.Context, *postgres.Tx) (string, error) {
			packed.Add(1)
			return "parcel " + order, nil
		})
	})
	running, stop := context.WithCancel(ctx)
	var ran sync.WaitGroup
	ran.Go(func() { assert.NoError(t, service.Run(running)) })
	defer ran.Wait()
	defer stop()

	var delivered sync.WaitGroup
	for i := range 2 * orders { // each twice
		order := strconv.Itoa(i / 2)
		message := once.Message{Handler: "sell", ID: order, PublishedNow: true}
		delivered.Go(func() {
			assert.NoError(t, try(func() error {
				return errorOf(once.Do(ctx, db, message, func(ctx context.Context, tx *postgres.Tx) (int, error) {
					if _, err := invoiceJob.Record(ctx, tx, order, nil); err != nil {
						return 0, err
					}
					return 0, errorOf(shipmentFlow.Start(ctx, tx, order, &occurrence.RecordOptions{ID: order}))
				}))
			}))
		})
	}
	delivered.Wait()
	for i := range orders {
		order := strconv.Itoa(i)
		var parcel string
		require.NoError(t, try(func() (err error) {
			parcel, err = shipmentFlow.Ref(order).Wait(ctx, db)
			return err
		}))
		assert.Equal(t, "parcel "+order, parcel)
		backendtest.Await(t, "an outbox message", func() bool {
			_, found := published.Load(order)
			return found
		})
	}
	backendtest.Await(t, "an empty status", func() bool {
		var backlogs []ops.Backlog
		require.NoError(t, try(func() (err error) {
			backlogs, err = ops.Status(ctx, db)
			return err
		}))
		return len(backlogs) == 0
	})
	require.NoError(t, try(func() error { return errorOf(ops.ReadOverview(ctx, db)) }))
	var storage ops.Storage
	require.NoError(t, try(func() (err error) {
		storage, err = ops.ReadStorage(ctx, db)
		return err
	}))
	require.NotEmpty(t, storage.Kinds)
	assert.Positive(t, storage.Kinds[0].Bytes)
	stop()
	ran.Wait()
	assert.EqualValues(t, orders, invoiced.Load())
	assert.EqualValues(t, orders, packed.Load())

	var answers, jobs int
	require.NoError(t, try(func() error {
		pruned, err := retention.PruneAll(ctx, db, retention.Policy{Answers: time.Nanosecond, Jobs: time.Nanosecond, Effects: time.Nanosecond}, nil)
		answers += pruned.Answers
		jobs += pruned.Jobs
		return err
	}))
	assert.Equal(t, orders, answers)
	assert.Equal(t, 2*orders, jobs)
	return log.String()
}

// A database that scales to zero ends all connections when they have been idle for a while.
func TestFirstCallAfterASuspend(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	const connections = 7 // more than a call has attempts
	dsn := suiteDatabase(t, serverDSN(t))
	runs := 0
	calls := []func(*postgres.Store) error{
		func(s *postgres.Store) error { return errorOf(ops.Status(t.Context(), s)) },
		func(s *postgres.Store) error { return errorOf(invoiceJob.Record(t.Context(), s, "1", nil)) },
		func(s *postgres.Store) error {
			return errorOf(once.Do(t.Context(), s, sale("1"), func(ctx context.Context, tx *postgres.Tx) (int, error) {
				runs++
				return 0, errorOf(tx.PGX.Exec(ctx, "SELECT 1"))
			}))
		},
	}
	stores := make([]*postgres.Store, len(calls))
	for i := range stores {
		stores[i] = openUntilEnd(t, setting(dsn, "pool_max_conns", strconv.Itoa(connections)))
		fillPool(t, stores[i].Pool())
	}
	waiter := openUntilEnd(t, dsn)
	register(t, waiter)
	done := backendtest.NewReaderWithoutPolling(&waiter.Store).Start(t, eventlog.Log(shop), 0)
	hears(t, waiter)

	time.Sleep(1100 * time.Millisecond) // pgx checks a connection that was idle for more than a second
	var now string
	require.NoError(t, adminQuery(dsn, &now, "SELECT now()::text"))
	require.NoError(t, adminExec(dsn, untilNone("pg_terminate_backend(pid) "+otherSessions+" AND backend_start < '"+now+"'")))
	for i, call := range calls {
		require.NoError(t, call(stores[i]))
	}
	assert.Equal(t, 1, runs)
	require.NoError(t, errorOf(stores[0].AppendEvents(t.Context(), noted("log", "a"))))
	require.NoError(t, <-done)
}

func fillPool(t *testing.T, pool *pgxpool.Pool) {
	t.Helper()
	for range pool.Stat().MaxConns() {
		conn, err := pool.Acquire(t.Context())
		require.NoError(t, err)
		defer conn.Release()
	}
}
