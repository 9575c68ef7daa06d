package postgres_test

import (
	"context"
	"testing"
	"time"

	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/postgres"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestExhaustedPoolCostsNoLeaseAndNoAttempt(t *testing.T) {
	dsn := setting(migratedDatabase(t, serverDSN(t)), "pool_max_conns", "1")
	s, err := postgres.Open(t.Context(), dsn, &postgres.Options{BusyTimeout: time.Minute})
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

		brief, cancel := context.WithTimeout(ctx, 500*time.Millisecond)
		defer cancel()
		return s.InTx(brief, func(context.Context, *postgres.Tx) error { return nil })
	})
	handled, err := w.RunDue(t.Context())
	require.NoError(t, err)
	assert.Len(t, handled.Postponed, 1)
	assert.NoError(t, <-completed)
}
