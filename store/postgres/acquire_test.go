package postgres_test

import (
	"context"
	"testing"
	"time"

	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/postgres"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// cancellingTracer ends a context when its call begins to wait for the pool. It is also the context
// key of the function that does that.
type cancellingTracer struct{}

func (key cancellingTracer) TraceAcquireStart(ctx context.Context, _ *pgxpool.Pool, _ pgxpool.TraceAcquireStartData) context.Context {
	if cancel, ok := ctx.Value(key).(context.CancelFunc); ok {
		cancel()
	}
	return ctx
}

func (cancellingTracer) TraceAcquireEnd(context.Context, *pgxpool.Pool, pgxpool.TraceAcquireEndData) {
}

func (cancellingTracer) TraceQueryStart(ctx context.Context, _ *pgx.Conn, _ pgx.TraceQueryStartData) context.Context {
	return ctx
}

func (cancellingTracer) TraceQueryEnd(context.Context, *pgx.Conn, pgx.TraceQueryEndData) {}

func TestExhaustedPoolCostsNoLeaseAndNoAttempt(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	dsn := setting(suiteDatabase(t, serverDSN(t)), "pool_max_conns", "1")
	config, err := pgxpool.ParseConfig(dsn)
	require.NoError(t, err)
	config.ConnConfig.Tracer = cancellingTracer{}
	pool, err := pgxpool.NewWithConfig(t.Context(), config)
	require.NoError(t, err)
	defer pool.Close()
	s, err := postgres.New(t.Context(), pool, &postgres.Options{BusyTimeout: patience})
	require.NoError(t, err)
	defer func() { assert.NoError(t, s.Close()) }()
	recordJobs(t, s, 2, 2)
	other := claimJobs(t, s, 1, 0)[0]
	completed := make(chan error, 1)

	w := occurrence.NewWorker(s, jobs, occurrence.WorkerOptions{})
	w.Handle("send", func(ctx context.Context, job occurrence.Claimed) error {
		if job.Epoch > 1 {
			return nil // the delay has passed on a slow machine
		}
		only, err := s.Pool().Acquire(ctx)
		require.NoError(t, err)
		defer only.Release()
		// This request leads the next group, and waits for the pool.
		go func() { completed <- other.Complete(t.Context(), s) }()
		require.Eventually(t, func() bool { return engine.Waiting(s.Store) > 0 }, time.Minute, time.Millisecond)
		_, err = s.RenewLease(runner.Urgent(ctx), occurrence.RenewLease{Scope: jobs, Lease: job.Lease})
		require.NoError(t, err)

		brief, cancel := context.WithCancel(ctx)
		defer cancel()
		return s.InTx(context.WithValue(brief, cancellingTracer{}, cancel), func(context.Context, *postgres.Tx) error { return nil })
	})
	handled, err := w.RunDue(t.Context())
	require.NoError(t, err)
	assert.Len(t, handled.Postponed, 1)
	assert.NoError(t, <-completed)
}
