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
	warmUpJobs = 500
	jobsOfTurn = 250
)

// compareWorkers reports the median ratio of many short turns, in which the two sides alternate in going first.
//
// Postgres keeps a plan that it has made for a table of about 100 jobs, and with which each claim reads all jobs of the queue. Chance
// decides which connections get it, and autovacuum ends it within a minute. A run is shorter than that, so both sides are analysed first.
func compareWorkers(b *testing.B, kind, unit, ratio string, ours, theirs func(caller int) error) {
	sides := []func(caller int) error{ours, theirs}
	for _, side := range sides {
		timeCalls(b, min(b.N, warmUpJobs), side)
	}
	if kind == "postgres" {
		analyse(b)
	}
	n := min(b.N, jobsOfTurn)
	var rates, peerRates, ratios []float64
	for turn := range b.N / n {
		var rate [2]float64
		for _, side := range []int{turn % 2, 1 - turn%2} {
			rate[side] = float64(n) / timeCalls(b, n, sides[side]).Seconds()
		}
		rates = append(rates, rate[0])
		peerRates = append(peerRates, rate[1])
		ratios = append(ratios, rate[0]/rate[1])
	}
	b.ReportMetric(0, "ns/op") // it would count both sides
	b.ReportMetric(median(rates), unit)
	b.ReportMetric(median(peerRates), "peer/s")
	b.ReportMetric(median(ratios), ratio)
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
	ours.Backend
	callers sync.Map // by the job's id
	ended   [callers]chan error
}

func newCallerQueue(db ours.Backend) *callerQueue {
	q := &callerQueue{Backend: db}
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
