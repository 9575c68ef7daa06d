//go:build unix

package shards

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/testing/harness/processes"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/mongo"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// manyTenants is more than a claim polls one by one.
const manyTenants = 34

// A generation is records that were begun before the conversion, or after it. Its name is also
// that of its event store, and begins its ids.
type generation struct {
	name  string
	calls int // in each measurement
}

func (g generation) id(i int) string { return fmt.Sprint(g.name, "-", i) }

// busyQueue has its own event store.
func (g generation) busyQueue() countersign.Namespace { return tenant(g.name+"-busy", 0) }

// begin writes the first record of each message, owner, sequence and queue.
func (g generation) begin(t *testing.T, s *mongo.Store) {
	inParallel(t, manyCallers, g.calls, func(ctx context.Context, i int) error {
		return errors.Join(
			answer(ctx, s, once.Message{ID: g.id(i), PublishedAt: time.Now().Add(-time.Hour)}),
			commit(ctx, s, g.id(i), 0),
		)
	})
	inParallel(t, manyCallers, manyTenants, func(ctx context.Context, i int) error {
		return errors.Join(
			appendWithReceipt(ctx, s, tenant(g.name, i), "first"),
			recordJobs(ctx, s, tenant(g.name, i), "job", g.jobsOfTenant()),
		)
	})
	require.NoError(t, recordJobs(t.Context(), s, g.busyQueue(), "job", 2*g.calls))
	require.NoError(t, allowManyLeases(t.Context(), s, g.busyQueue()))
}

// jobsOfTenant is enough for the claims of two measurements, and leaves some to a worker.
func (g generation) jobsOfTenant() int { return 2*g.calls/manyTenants + 2 }

func (g generation) register(t *testing.T, s *mongo.Store) {
	register(t, s, g.name)
	register(t, s, g.busyQueue().EventStore)
}

func (c cluster) testCommits(t *testing.T) {
	database := c.name("commits")
	converted := generation{name: "converted", calls: sized(manyCallers, 64)}
	unsharded := open(t, c.Routers[0].URI(), database)
	converted.register(t, unsharded)
	converted.begin(t, unsharded)
	require.NoError(t, unsharded.Close())

	s := c.shard(t, database)
	created := generation{name: "new", calls: converted.calls}
	created.register(t, s)
	assert.Zero(t, c.count(t, func() { created.begin(t, s) }).twoPhaseCommits(), "the first records")
	for _, g := range []generation{converted, created} {
		for round, callers := range []int{1, manyCallers} {
			c.testOperations(t, database, g, round, callers)
		}
		c.testWorker(t, s, g)
	}
}

// testOperations opens the store anew, so that nothing of the records is cached.
func (c cluster) testOperations(t *testing.T, database string, g generation, round, callers int) {
	s := open(t, c.URI(), database)
	now := time.Now()
	for _, operation := range []struct {
		name string
		call func(ctx context.Context, i int) error
	}{
		{"answer", func(ctx context.Context, i int) error {
			return answer(ctx, s, once.Message{ID: fmt.Sprint(g.id(i), "/", round), PublishedAt: now})
		}},
		{"answer that is published again", func(ctx context.Context, i int) error {
			return answer(ctx, s, once.Message{ID: g.id(i), PublishedAt: now})
		}},
		{"owner's commit", func(ctx context.Context, i int) error { return commit(ctx, s, g.id(i), 1+2*round) }},
		{"owner's next commit", func(ctx context.Context, i int) error { return commit(ctx, s, g.id(i), 2+2*round) }},
		{"append with receipt", func(ctx context.Context, i int) error {
			return appendWithReceipt(ctx, s, tenant(g.name, i%8), fmt.Sprint(round, "/", i))
		}},
		{"claim in one queue", func(ctx context.Context, _ int) error { return errorOf(claimJob(ctx, s, g.busyQueue().Scope())) }},
		{"claim and completion in many queues", func(ctx context.Context, _ int) error {
			job, err := claimJob(ctx, s, countersign.Scope{EventStore: g.name})
			if err != nil {
				return err
			}
			return errorOf(s.CompleteOccurrence(ctx, occurrence.CompleteOccurrence{Scope: job.Scope, Lease: job.Lease}))
		}},
	} {
		what := fmt.Sprintf("%s, %s records, %d callers", operation.name, g.name, callers)
		found := c.count(t, func() { inParallel(t, callers, g.calls, operation.call) })
		c.report(t, what, g.calls, found)
		assert.Zero(t, found.twoPhaseCommits(), what)
		assert.Positive(t, found.commits["singleShard"], what)
	}
}

// testWorker runs a worker over all tenants, until it has handled the jobs that are left.
func (c cluster) testWorker(t *testing.T, s *mongo.Store, g generation) {
	jobs := manyTenants*g.jobsOfTenant() - 2*g.calls
	ctx, stop := context.WithTimeout(t.Context(), processes.Patience)
	defer stop()
	var handled atomic.Int64
	worker := occurrence.NewWorker(s, countersign.Scope{EventStore: g.name}, occurrence.WorkerOptions{
		Concurrency: manyCallers, Lease: occurrence.MaxLease, Logger: slog.New(slog.DiscardHandler),
	})
	occurrence.Handle(worker, triggerID, func(context.Context, int, occurrence.Claimed) error {
		if handled.Add(1) == int64(jobs) {
			stop()
		}
		return nil
	})
	what := fmt.Sprintf("job of a worker over %d queues, %s records", manyTenants, g.name)
	found := c.count(t, func() { require.ErrorIs(t, worker.Run(ctx), context.Canceled) })
	c.report(t, what, jobs, found)
	assert.EqualValues(t, jobs, handled.Load(), what)
	assert.Zero(t, found.twoPhaseCommits(), what)
}
