package bench

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"sync"
	"testing"

	"github.com/countersign/countersign/occurrence"
	ours "github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/postgres"
	_ "github.com/dbos-inc/dbos-transact-golang/dbos/driver/sqlite"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
)

const (
	warmUpJobs = 250
	jobsOfTurn = 250
)

// compareWorkers compares two sides in short turns. A run ends before autovacuum has analysed the tables of Postgres, so it does that
// itself, after the first jobs.
func compareWorkers(b *testing.B, kind, unit, ratio string, ours, theirs func(caller int) error) {
	timeCalls(b, scaled(warmUpJobs), ours)
	timeCalls(b, scaled(warmUpJobs), theirs)
	if kind == "postgres" {
		analyse(b)
	}
	n := scaled(jobsOfTurn)
	turnOf := func(call func(caller int) error) turn {
		return func() float64 { return float64(n) / timeCalls(b, n, call).Seconds() }
	}
	compareTurns(b, unit, ratio, turnOf(ours), turnOf(theirs))
}

func analyse(b *testing.B) {
	b.Helper()
	conn, err := pgx.Connect(b.Context(), os.Getenv("COUNTERSIGN_TEST_POSTGRES_DSN"))
	must(b, err)
	defer conn.Close(b.Context())
	_, err = conn.Exec(b.Context(), "ANALYSE")
	must(b, err)
}

// newSchema returns a name for a schema that is dropped in the end.
func newSchema(b *testing.B) string {
	b.Helper()
	dsn := os.Getenv("COUNTERSIGN_TEST_POSTGRES_DSN")
	if dsn == "" {
		b.Skip("COUNTERSIGN_TEST_POSTGRES_DSN names no server")
	}
	pool, err := pgxpool.New(b.Context(), dsn)
	must(b, err)
	schema := fmt.Sprintf("bench_%x", rand.Uint64())
	b.Cleanup(func() {
		_, _ = pool.Exec(context.Background(), "DROP SCHEMA IF EXISTS "+schema+" CASCADE")
		pool.Close()
	})
	return schema
}

func postgresStore(b *testing.B) ours.Backend {
	b.Helper()
	schema := newSchema(b)
	db, err := postgres.Open(b.Context(), os.Getenv("COUNTERSIGN_TEST_POSTGRES_DSN"), &postgres.Options{Schema: schema})
	must(b, err)
	b.Cleanup(func() { _ = db.Close() })
	return db
}

// A callerQueue tells each caller when the completion of its job is stored. The payload of a job is the number of its caller.
type callerQueue struct {
	ours.Wrapper
	callers sync.Map // by the job's id
	ended   [callers]chan error
}

func newCallerQueue(db ours.Backend) *callerQueue {
	q := &callerQueue{Wrapper: ours.Wrap(db)}
	for i := range q.ended {
		q.ended[i] = make(chan error, 1)
	}
	return q
}

func (q *callerQueue) CompleteOccurrence(ctx context.Context, req occurrence.CompleteOccurrence) (occurrence.Settled, error) {
	settled, err := q.Backend.CompleteOccurrence(ctx, req)
	if caller, ok := q.callers.LoadAndDelete(req.Lease.ID); ok {
		q.ended[caller.(int)] <- err
	}
	return settled, err
}

// runWorker runs a worker until the benchmark ends.
func runWorker(b *testing.B, worker *occurrence.Worker) {
	var running sync.WaitGroup
	running.Go(func() { _ = worker.Run(b.Context()) })
	b.Cleanup(running.Wait)
}
