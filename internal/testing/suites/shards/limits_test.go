//go:build unix

package shards

import (
	"context"
	"sync"
	"testing"

	"github.com/countersign/countersign/occurrence"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A limit is in the common partition, and the queues that it counts are on all shards. Only its claims may span them.
func (c cluster) testLimits(t *testing.T) {
	const eventStore, tenants, places = "limited", 8, 3
	s := c.newStore(t, "limits")
	register(t, s, eventStore)
	inParallel(t, tenants, tenants, func(ctx context.Context, i int) error { return recordJobs(ctx, s, tenant(eventStore, i), "job", 1) })

	provider := occurrence.LimitDefinition{Name: "provider", LimitOptions: occurrence.LimitOptions{Concurrency: places}}
	var mu sync.Mutex
	var running []occurrence.Claimed
	claim := func(ctx context.Context, i int) error {
		jobs, err := s.ClaimOccurrences(ctx, occurrence.ClaimOccurrences{
			Scope: tenant(eventStore, i).Scope(), Worker: "w", Lease: occurrence.MaxLease,
			Limits: map[string][]occurrence.LimitDefinition{triggerID: {provider}},
		})
		mu.Lock()
		defer mu.Unlock()
		running = append(running, jobs...)
		return err
	}
	for left := tenants; left > 0; left -= len(running) {
		running = nil
		inParallel(t, tenants, tenants, claim)
		inParallel(t, 1, tenants, claim) // a claim can pass over a limit that another one has locked
		require.Len(t, running, min(places, left))

		found := c.count(t, func() {
			inParallel(t, 1, len(running), func(ctx context.Context, i int) error {
				return errorOf(s.CompleteOccurrence(ctx, occurrence.CompleteOccurrence{Scope: running[i].Scope, Lease: running[i].Lease}))
			})
		})
		assert.Zero(t, found.twoPhaseCommits(), "completions")
	}

	found := c.count(t, func() {
		inParallel(t, 1, tenants, func(ctx context.Context, i int) error { return recordJobs(ctx, s, tenant(eventStore, i), "next", 1) })
	})
	assert.Zero(t, found.twoPhaseCommits(), "records")
	running = nil
	found = c.count(t, func() { inParallel(t, 1, places, claim) })
	require.Len(t, running, places)
	c.report(t, "claim under a named limit", places, found)
	assert.LessOrEqual(t, found.twoPhaseCommits(), places)
}
