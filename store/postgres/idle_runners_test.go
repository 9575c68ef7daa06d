package postgres_test

import (
	"context"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/postgres"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A txHandler is the part of a runner's handler that all runners have in common.
type txHandler func(context.Context, *postgres.Tx) error

// Each of these functions gives one runner with a lease a piece of work, and runs it with a handler.
var leasedRunners = map[string]func(t *testing.T, s *postgres.Store, handle txHandler){
	"occurrence.HandleTx": func(t *testing.T, s *postgres.Store, handle txHandler) {
		worker := occurrence.NewWorker(s, countersign.DefaultScope(), occurrence.WorkerOptions{})
		kind := occurrence.Define[int]("book", occurrence.JobOptions{})
		occurrence.HandleTx(kind, worker, s, func(ctx context.Context, tx *postgres.Tx, _ int, _ occurrence.Claimed) error {
			return handle(ctx, tx)
		})
		require.NoError(t, errorOf(kind.Record(t.Context(), s, 1, nil)))
		require.NoError(t, errorOf(worker.RunDue(t.Context())))
	},
	"flow.Tx": func(t *testing.T, s *postgres.Store, handle txHandler) {
		worker := occurrence.NewWorker(s, countersign.DefaultScope(), occurrence.WorkerOptions{})
		kind := flow.Define[int, int]("checkout", flow.Options{})
		kind.Handle(worker, func(f *flow.Run, _ int) (int, error) {
			return flow.Tx(f, s, "reserve", func(ctx context.Context, tx *postgres.Tx) (int, error) {
				return 0, handle(ctx, tx)
			})
		})
		require.NoError(t, errorOf(kind.Start(t.Context(), s, 1, nil)))
		require.NoError(t, errorOf(worker.RunDue(t.Context())))
	},
	"eventlog.NewTxObserver": func(t *testing.T, s *postgres.Store, handle txHandler) {
		register(t, s)
		event := noted("log", "a")
		require.NoError(t, errorOf(s.AppendEvents(t.Context(), event)))
		observer, err := eventlog.NewTxObserver(s, func(ctx context.Context, tx *postgres.Tx, _ eventlog.Delivery) error {
			return handle(ctx, tx)
		}, eventlog.ObserverOptions{Name: "sales", Sequence: event.Sequence})
		require.NoError(t, err)
		require.NoError(t, observer.CatchUp(t.Context()))
	},
	"projection.NewTx": func(t *testing.T, s *postgres.Store, handle txHandler) {
		moveOwner(t, s, "a", 0)
		project := func(ctx context.Context, tx *postgres.Tx, _ string, _ []durable.Record) error { return handle(ctx, tx) }
		require.NoError(t, projection.NewTx(s, "owners", project, projection.Options{}).CatchUp(t.Context()))
	},
	"projection.NewTxPages": func(t *testing.T, s *postgres.Store, handle txHandler) {
		moveOwner(t, s, "b", 0)
		project := func(ctx context.Context, tx *postgres.Tx, _ []projection.News) error { return handle(ctx, tx) }
		require.NoError(t, projection.NewTxPages(s, "pages", project, projection.Options{}).CatchUp(t.Context()))
	},
	"relay.NewTx": func(t *testing.T, s *postgres.Store, handle txHandler) {
		require.NoError(t, s.InTx(t.Context(), func(ctx context.Context, tx *postgres.Tx) error {
			return relay.Send(ctx, tx, relay.Message{Kind: "placed"})
		}))
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		publish := func(ctx context.Context, tx *postgres.Tx, _ relay.Publication) error {
			defer stop()
			return handle(ctx, tx)
		}
		if err := relay.NewTx(s, publish, relay.Options{}).Run(ctx); err != nil {
			require.ErrorIs(t, err, context.Canceled)
		}
	},
}

// The server has a long limit, as a hosted one has. A runner that doesn't say that it holds a lease keeps that limit.
func TestEachLeasedRunnerLimitsItsIdleTime(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	dsn := migratedDatabase(t, serverDSN(t))
	s := openUntilEnd(t, setting(dsn, idleSetting, "24h"))
	for name, run := range leasedRunners {
		t.Run(name, func(t *testing.T) {
			var milliseconds int64
			run(t, s, func(ctx context.Context, tx *postgres.Tx) error {
				return tx.PGX.QueryRow(ctx, "SELECT "+idleLimit).Scan(&milliseconds)
			})
			assert.Positive(t, milliseconds)
			assert.Less(t, milliseconds, time.Hour.Milliseconds())
		})
	}
}
