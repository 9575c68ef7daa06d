package postgres_test

import (
	"context"
	"testing"

	"github.com/countersign/countersign/internal/testing/backendtest"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/storetest"
	"github.com/jackc/pgx/v5/pgxpool"
)

// TestCrashLadder kills a child process at the reads and writes of its work in turn.
func TestCrashLadder(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	storetest.CrashLadder(t, backendtest.SampleSteps(ladder(t), 11))
}

// TestCrashAppends kills child processes there at random.
func TestCrashAppends(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	storetest.CrashAppends(t, ladder(t))
}

// ladder reaches a fresh database, and steps around what passes the network.
func ladder(t *testing.T) storetest.Ladder {
	server := serverDSN(t)
	return storetest.Ladder{
		Effects: backendtest.Limit(400),
		New:     func(t storetest.T) string { return suiteDatabase(t, server) },
		Open: func(ctx context.Context, location string, step func()) (storetest.Backend, error) {
			if err := awaitAlone(location); err != nil {
				return nil, err
			}
			config, err := (&wire{step: step}).config(location)
			if err != nil {
				return nil, err
			}
			pool, err := pgxpool.NewWithConfig(ctx, config)
			if err != nil {
				return nil, err
			}
			return openOn(ctx, pool, &postgres.Options{BusyTimeout: patience})
		},
	}
}

// awaitAlone waits until a database has no sessions. By then the server has done what a process
// that is gone had sent: its COMMIT may still have been on the way.
func awaitAlone(dsn string) error { return janitorExec(dsn, untilNone(otherSessions)) }
