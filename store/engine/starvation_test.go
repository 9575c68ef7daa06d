package engine_test

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A thousand jobs postpone themselves again and again. They run in the order in which they became due, so a new job waits for one round
// at most. A claim does not read them all for that.
func TestReturningJobsGoToTheBack(t *testing.T) {
	tier.Slow(t)
	const returning, perClaim = 1000, 25
	for name, c := range map[string]struct {
		pattern            occurrence.Record
		idleKinds, workers int
	}{
		"plain":                      {workers: 1},
		"with a rare priority":       {pattern: occurrence.Record{Priority: -70_000}, workers: 1},
		"in a large scope":           {idleKinds: 40, workers: 2},
		"with a limit key":           {pattern: occurrence.Record{LimitKey: "k"}, workers: 3},
		"with a key and new workers": {pattern: occurrence.Record{LimitKey: "k"}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newJobShop(t)
				for k := range c.idleKinds {
					s.register(kind(k))
					s.configure(occurrence.ConfigureTrigger{Scope: tenant(0), Trigger: kind(k), LiveLeases: 1})
				}
				var line []string
				record := func(n int, prefix string) {
					c.pattern.Trigger = "a"
					c.pattern.IdempotencyID = prefix
					added := jobs(n, c.pattern)
					s.record(tenant(0), added)
					for _, job := range added {
						line = append(line, job.IdempotencyID)
					}
				}
				record(returning, "old")
				next := s.processes(c.workers, engine.Options{})
				const claims = 2*returning/perClaim + 5
				for i := range claims {
					claimed := next().claimUnder(occurrence.LimitOptions{Concurrency: 100, PerKey: true}, perClaim, 0)
					require.Len(t, claimed, perClaim)
					for n, job := range claimed {
						require.Equal(t, line[n], job.IdempotencyID, "claim %d", i)
					}
					line = line[perClaim:]
					for _, job := range slices.Backward(claimed) {
						_, err := s.ReleaseOccurrence(t.Context(), occurrence.ReleaseOccurrence{Scope: job.Scope, Lease: job.Lease, Delay: time.Millisecond})
						require.NoError(t, err)
						line = append(line, job.IdempotencyID)
						time.Sleep(2 * time.Millisecond)
					}
					record(1, fmt.Sprint("new", i, "/"))
				}
				if c.workers > 0 {
					assert.Less(t, s.meter.rows/claims, returning, "rows read for a claim and its releases")
				}
			})
		})
	}
}

func TestManyKindsShareALimitRoundRobin(t *testing.T) {
	tier.Slow(t)
	for _, c := range []struct {
		kinds, most, workers int
		options              engine.Options
	}{
		{kinds: 12, most: 1},
		{kinds: 12, most: 5, workers: 2},
		{kinds: 50, most: 1, workers: 1},
		{kinds: 50, most: 32, workers: 3},
		{kinds: 12, most: 1, workers: 1, options: withPartitions},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := newJobShop(t)
			req := occurrence.ClaimOccurrences{Scope: wholeShop, Worker: "w", Max: c.most, Limits: map[string][]occurrence.LimitDefinition{}}
			for k := range c.kinds {
				s.register(kind(k))
				s.configure(occurrence.ConfigureTrigger{Scope: tenant(0), Trigger: kind(k), LiveLeases: 1000})
				s.record(tenant(0), jobs(20, occurrence.Record{Trigger: kind(k)}))
				req.Limits[kind(k)] = []occurrence.LimitDefinition{{Name: "provider", LimitOptions: occurrence.LimitOptions{Concurrency: 1000}}}
			}
			time.Sleep(time.Second)
			next := s.processes(c.workers, c.options)
			for served := 0; served < 3*c.kinds; {
				claimed, err := next().ClaimOccurrences(t.Context(), req)
				require.NoError(t, err)
				require.NotEmpty(t, claimed)
				for _, job := range claimed {
					require.Equal(t, kind(served%c.kinds), job.Trigger, "job %d of %+v", served, c)
					served++
				}
			}
		})
	}
}
