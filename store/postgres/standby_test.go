package postgres_test

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/testing/backendtest"
	"github.com/countersign/countersign/internal/testing/harness/clusters"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/postgres"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// cancelWaits cancels every wait for the standby until stop is called, which leaves local commits.
func cancelWaits(t *testing.T, primary clusters.PostgresNode) (stop func()) {
	t.Helper()
	pool := callersPool(t, primary.DSN())
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	wg.Go(func() {
		for ctx.Err() == nil {
			_, _ = pool.Exec(t.Context(), "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'; SELECT pg_sleep(0.02)")
		}
	})
	return func() {
		cancel()
		wg.Wait()
	}
}

func errorOf[T any](_ T, err error) error { return err }

func TestClusterReportsOnlyWhatTheStandbyHas(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	pair := clusters.StartPostgres(t)
	dsn := pair.DSN() + "&client_min_messages=error" // would hide the server's warning
	app := openApplication(t, dsn, postgres.Options{BusyTimeout: patience})
	s, err := openOn(ctx, callersPool(t, dsn), &postgres.Options{BusyTimeout: patience})
	require.NoError(t, err)
	defer func() { _ = s.Close() }()
	register(t, s.Store)
	for _, owner := range []string{"a", "pgx", "sql"} {
		require.NoError(t, errorOf(s.CreateOwner(ctx, durable.CreateOwner{Owner: owner, Mode: durable.EventHistory})))
	}
	host := durable.NewHost(s, durable.Machine[int, int, int]{
		Version: 1,
		Apply:   func(sum, n int) int { return sum + n },
		Decide:  func(_, n int) (durable.Decision[int], error) { return durable.Decision[int]{Events: []int{n}}, nil },
	}, &durable.HostOptions{Create: true})
	handle := func(id string) error {
		return errorOf(host.Handle(ctx, durable.Grant{Owner: "h"}, durable.Inbox{ID: id}, 1))
	}
	require.NoError(t, handle("first"))
	asCaller := func(begin beginner, owner string) error {
		var res durable.Committed
		require.NoError(t, callersTx{s.Store, begin}.Atomically(ctx, func(ctx context.Context, tx store.Backend) (err error) {
			res, err = tx.CommitOwner(ctx, commitTo(owner, 0))
			return err
		}))
		if !res.AckSafe() {
			return countersign.ErrUnknownOutcome
		}
		return nil
	}
	wrapped := application{app.Store, withoutIdle(wrappingConnector{postgres.Connector(app.Pool())})}
	slow := application{app.Store, stdlib.OpenDBFromPool(app.Pool())}
	defer func() { assert.NoError(t, slow.db.Close()) }()
	defer func() { assert.NoError(t, wrapped.db.Close()) }()
	writes := map[string]func() error{
		"OnSQL, wrapped": func() error { return wrapped.sellOnSQL(ctx, "wrapped") },
		"OnSQL, slow":    func() error { return slow.sellOnSQL(ctx, "slow") },
		"once":           func() error { return sell(ctx, s.Store, "1") },
		"OnSQL":          func() error { return app.sellOnSQL(ctx, "2") },
		"refusal": func() error {
			_, err := once.Do(ctx, s.Store, sale("3"), func(context.Context, *postgres.Tx) (int, error) { return 0, once.Refuse(errLost) })
			if once.AckSafe(err) {
				return nil
			}
			return err
		},
		"commit": func() error { return errorOf(s.CommitOwner(ctx, commitTo("a", 0))) },
		"append": func() error { return errorOf(s.AppendWithReceipt(ctx, withReceipt("log", "o", "a"))) },
		"host":   func() error { return handle("second") },
		"Tx":     func() error { return asCaller(beginPgx, "pgx") },
		"TxSQL":  func() error { return asCaller(beginSQL, "sql") },
	}
	reads := map[string]func() error{
		"events":  func() error { return errorOf(s.ReadEvents(ctx, eventlog.ReadEvents{Sequence: eventlog.Log(shop)})) },
		"answer":  func() error { return errorOf(s.ReadAnswer(ctx, "sell", "1")) },
		"history": func() error { return errorOf(s.ReadHistory(ctx, durable.ReadHistory{Owner: "a"})) },
		"pending": func() error { return errorOf(s.ReadPending(ctx, durable.ReadPending{Owner: "a"})) },
	}
	claim := relay.ClaimEffects{Relay: "r", Owners: 10, Lease: time.Hour}
	// The first lease changes the store's id in a commit of its own.
	require.NoError(t, relay.Send(ctx, s.Store, relay.Message{Kind: "first", Key: "first"}))
	require.NoError(t, errorOf(s.ClaimEffects(ctx, claim)))

	pair.Cut()
	stop := cancelWaits(t, pair.Primary)
	for name, write := range writes {
		assert.Equal(t, countersign.ErrUnknownOutcome, countersign.KindOf(write()), name)
		assert.Equal(t, countersign.ErrUnknownOutcome, countersign.KindOf(write()), "duplicate of %s", name)
	}
	for name, read := range reads {
		assert.ErrorIs(t, read(), countersign.ErrRetryable, name)
	}
	assert.ErrorIs(t, errorOf(s.ClaimEffects(ctx, claim)), countersign.ErrUnknownOutcome)
	assert.NoError(t, errorOf(s.ReadBacklog(ctx)), "monitoring goes on")
	stop()

	pair.Reconnect()
	for name, write := range writes {
		assert.NoError(t, write(), name)
	}
	pair.Standby.Await("countersign.sales", 4)
	poll := func() (nextTransaction int64) {
		for name, read := range reads {
			require.NoError(t, read(), name)
		}
		require.NoError(t, errorOf(s.ClaimEffects(ctx, claim)))
		require.NoError(t, adminQuery(pair.Primary.DSN(), &nextTransaction, "SELECT txid_snapshot_xmax(txid_current_snapshot())"))
		return nextTransaction
	}
	clusters.Await(t, "polls write nothing", func() bool { // autovacuum may commit in between
		before := poll()
		return poll() == before
	})
}

// The store learns of the standby only from the commit itself, which is a guess.
func TestClusterGuessBeforeTheStandbyIsKnown(t *testing.T) {
	t.Parallel()
	pair := clusters.StartPostgres(t)
	app := openApplication(t, pair.DSN(), postgres.Options{BusyTimeout: patience})
	require.NoError(t, errorOf(app.CreateOwner(t.Context(), durable.CreateOwner{Owner: "a", Mode: durable.EventHistory})))
	backendtest.MakeID(t, app.Store)
	pair.Cut()
	defer cancelWaits(t, pair.Primary)()
	app.ForgetStandby()
	require.ErrorIs(t, errorOf(app.CommitOwner(t.Context(), commitTo("a", 0))), countersign.ErrUnknownOutcome)
	app.ForgetStandby()
	require.ErrorIs(t, errorOf(app.CreateOwner(t.Context(), durable.CreateOwner{Owner: "b", Mode: durable.Snapshot})), countersign.ErrUnknownOutcome)
}
