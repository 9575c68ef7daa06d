package engine_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestOtherJobsOfAQueueDoNotCostItsShareOfALimit(t *testing.T) {
	tier.Slow(t)
	for _, c := range []struct {
		queues  int
		options engine.Options
	}{{queues: 3}, {queues: 40}, {queues: 3, options: withPartitions}, {queues: 40, options: withPartitions}} {
		synctest.Test(t, func(t *testing.T) {
			const rounds = 3
			queues := c.queues
			s := newJobShop(t).processes(1, c.options)()
			for i := range queues {
				s.record(tenant(i), jobs(2*rounds, occurrence.Record{Trigger: "a"}))
			}
			starts := map[string]int{}
			for i := range rounds * queues {
				time.Sleep(time.Millisecond)
				s.record(tenant(0), jobs(1, occurrence.Record{Trigger: "b", IdempotencyID: fmt.Sprint("other-", i)}))
				claimed := s.claimUnder(occurrence.LimitOptions{Concurrency: 1}, 32, 0)
				for _, job := range claimed {
					starts[job.Trigger+job.Scope.Namespace]++
				}
				s.complete(claimed)
			}
			for i := range queues {
				assert.Equal(t, rounds, starts[fmt.Sprint("a", i)], "in queue %d of %d", i, queues)
			}
		})
	}
}

func TestUrgentJobsOfAQueueDoNotWinItTheShareOfOthers(t *testing.T) {
	tier.Slow(t)
	for _, c := range []struct {
		queues  int
		options engine.Options
	}{{queues: 3}, {queues: 40}, {queues: 3, options: withPartitions}, {queues: 40, options: withPartitions}} {
		synctest.Test(t, func(t *testing.T) {
			const rounds = 3
			s := newJobShop(t).processes(1, c.options)()
			for i := range c.queues {
				s.record(tenant(i), jobs(rounds*c.queues, occurrence.Record{Trigger: "a"}))
			}
			starts := map[string]int{}
			for i := range rounds * c.queues {
				time.Sleep(2 * time.Second) // each round has a search of its own
				s.record(tenant(0), jobs(1, occurrence.Record{Trigger: "b", IdempotencyID: fmt.Sprint("urgent-", i), Priority: 5}))
				var running []occurrence.Claimed
				for range 2 { // with partitions, a claim serves one queue
					running = append(running, s.claimUnder(occurrence.LimitOptions{Concurrency: 1}, 32, 0)...)
				}
				for _, job := range running {
					starts[job.Trigger+job.Scope.Namespace]++
				}
				s.complete(running)
			}
			for i := range c.queues {
				assert.Equal(t, rounds, starts[fmt.Sprint("a", i)], "in queue %d of %d", i, c.queues)
			}
		})
	}
}

func TestLoneQueueKeepsItsOrderAcrossLimits(t *testing.T) {
	for _, c := range []struct {
		most    int
		options engine.Options
	}{{most: 1}, {most: 6}, {most: 1, options: withPartitions}, {most: 6, options: withPartitions}} {
		synctest.Test(t, func(t *testing.T) {
			s := newJobShop(t).processes(1, c.options)()
			const recorded = "aaabba"
			for i, kind := range recorded {
				s.record(tenant(0), jobs(1, occurrence.Record{Trigger: string(kind), IdempotencyID: fmt.Sprint(i)}))
			}
			started := ""
			for range len(recorded) / c.most {
				for _, job := range s.claimUnder(occurrence.LimitOptions{Concurrency: 100}, c.most, 0) {
					started += job.Trigger
				}
			}
			assert.Equal(t, recorded, started)
		})
	}
}

// addKeysBehindRetries gives so many keys a job that waits for the retry of an earlier one.
func (s *jobShop) addKeysBehindRetries(keys int) {
	withOrderKeys := func(prefix string) []occurrence.Record {
		all := keyedJobs(keys, 1)
		for i := range all {
			all[i].IdempotencyID += prefix
			all[i].OrderKey = all[i].LimitKey
		}
		return all
	}
	s.record(tenant(0), withOrderKeys("first"))
	var running []occurrence.Claimed
	for len(running) < keys {
		claimed := s.claimUnder(onePerKey, 100, 0)
		require.NotEmpty(s, claimed)
		running = append(running, claimed...)
	}
	s.record(tenant(0), withOrderKeys("second"))
	for _, job := range running {
		_, err := s.FailOccurrence(s.Context(), occurrence.FailOccurrence{Scope: job.Scope, Lease: job.Lease, Delay: time.Hour})
		require.NoError(s, err)
	}
}

func TestBusyWorkerGetsPastKeysThatWaitForTheirOrder(t *testing.T) {
	for _, busyKind := range []string{"a", "b"} {
		synctest.Test(t, func(t *testing.T) {
			const free, claims = 5, 60
			s := newJobShop(t)
			s.addKeysBehindRetries(100)
			for i := range free {
				key := fmt.Sprint("free-", i)
				s.record(tenant(0), jobs(1, occurrence.Record{Trigger: "a", IdempotencyID: key, LimitKey: key}))
			}
			s.record(tenant(0), jobs(claims, occurrence.Record{Trigger: busyKind}))
			found := 0
			for range claims {
				claimed := s.claimUnder(onePerKey, 1, 0)
				require.Len(t, claimed, 1)
				if claimed[0].LimitKey != "" {
					found++
				}
				s.complete(claimed)
			}
			assert.Equal(t, free, found, "beside jobs of %s", busyKind)
		})
	}
}

func TestEmptyClaimPassesKeysThatWaitForTheirOrderInFewSteps(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newJobShop(t)
		s.addKeysBehindRetries(200)
		require.Empty(t, s.claimUnder(onePerKey, 1, 0))
		s.meter.claimCost = claimCost{}
		require.Empty(t, s.claimUnder(onePerKey, 1, 0))
		assert.Less(t, s.meter.calls, 50)
	})
}

func TestUrgentJobDoesNotWaitForARoundOfFullKeys(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newJobShop(t)
		s.record(tenant(0), keyedJobs(300, 2))
		s.useUpAll(hourlyPerKey)
		s.record(tenant(0), jobs(20, occurrence.Record{Trigger: "b"}))
		for i := range 3 {
			s.complete(s.claimUnder(hourlyPerKey, 1, 0))
			key := fmt.Sprint("urgent-", i)
			s.record(tenant(0), jobs(1, occurrence.Record{Trigger: "a", IdempotencyID: key, LimitKey: key, Priority: 1}))
			claimed := s.claimUnder(hourlyPerKey, 1, 0)
			require.Len(t, claimed, 1)
			assert.Equal(t, key, claimed[0].LimitKey)
			s.complete(claimed)
		}
	})
}

// slowLocks is a database in which each lock of a limit takes a while.
type slowLocks struct {
	driver.Driver
	wait time.Duration
}

func (d slowLocks) Transact(ctx context.Context, body func(context.Context, driver.Tx) error) error {
	return d.Driver.Transact(ctx, func(ctx context.Context, tx driver.Tx) error { return body(ctx, slowLocksTx{tx, d.wait}) })
}

type slowLocksTx struct {
	driver.Tx
	wait time.Duration
}

func (t slowLocksTx) Read(ctx context.Context, reads ...*driver.Read) error {
	if slices.ContainsFunc(reads, func(r *driver.Read) bool { return r.Table.Name == "limits" && r.LookUps.Len() > 0 }) {
		time.Sleep(t.wait)
	}
	return t.Tx.Read(ctx, reads...)
}

func TestRateCountsFromTheEndOfAWaitForTheLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newJobShop(t)
		eachSecond := occurrence.LimitOptions{RateLimit: occurrence.RateLimit{Count: 1, Period: time.Second}}
		s.record(tenant(0), jobs(2, occurrence.Record{Trigger: "a"}))
		require.Len(t, s.on(slowLocks{s.meter, 3 * time.Second}).claimUnder(eachSecond, 1, 0), 1)
		assert.Empty(t, s.claimUnder(eachSecond, 1, 0))
	})
}

// A scan passes only some of the full keys, and a claim has room for only one of the others.
func TestKeysTakeTurnsAmongManyFullOnes(t *testing.T) {
	tier.Slow(t)
	for _, queues := range []int{1, 3} {
		synctest.Test(t, func(t *testing.T) {
			const free, rounds = 5, 6
			s := newJobShop(t)
			s.record(tenant(0), keyedJobs(300, 2))
			for taken := 0; taken < 300; {
				taken += len(s.claimUnder(onePerKey, 100, 0))
			}
			keys := []string{""}
			for i := 1; i < free; i++ {
				keys = append(keys, fmt.Sprint("free-", i))
			}
			for _, key := range keys {
				s.record(tenant(0), jobs(free*rounds, occurrence.Record{Trigger: "a", IdempotencyID: key + "/", LimitKey: key}))
			}
			for i := 1; i < queues; i++ {
				s.record(tenant(i), jobs(2*free*rounds, occurrence.Record{Trigger: "a"}))
			}
			starts := map[string]int{}
			for range queues * free * rounds {
				claimed := s.claimUnder(onePerKey, 1, 0)
				require.Len(t, claimed, 1)
				starts[claimed[0].Scope.Namespace+claimed[0].LimitKey]++
				s.complete(claimed)
			}
			for _, key := range keys {
				assert.GreaterOrEqual(t, starts["0"+key], rounds/2, "%q in %v", key, starts)
			}
		})
	}
}

func TestKeysKeepTheirTurnsBelowManyPriorities(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const keys, priorities = 3, 20
		s := newJobShop(t)
		s.record(tenant(0), keyedJobs(keys, keys))
		served := map[string]bool{}
		for round := range keys {
			for priority := 1; priority <= priorities; priority++ {
				s.record(tenant(0), jobs(1, occurrence.Record{Trigger: "a", IdempotencyID: fmt.Sprint(round, "/", priority), LimitKey: "urgent", Priority: priority}))
			}
			for range priorities {
				s.complete(s.claimUnder(onePerKey, 1, 0))
			}
			claimed := s.claimUnder(onePerKey, 1, 0)
			require.Len(t, claimed, 1)
			served[claimed[0].LimitKey] = true
			s.complete(claimed)
		}
		assert.Len(t, served, keys)
	})
}

// A worker whose places are all taken makes no claims.
func TestLimitOfAFullWorkerOutlastsAnOldOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newJobShop(t)
		old := occurrence.ClaimOccurrences{Scope: wholeShop, Worker: "old", Max: 10, Triggers: []string{"a"}}
		old.Definitions = map[string]occurrence.Definition{"a": {}}
		old.Limits = map[string][]occurrence.LimitDefinition{"a": nil}
		claimOld := func() []occurrence.Claimed {
			claimed, err := s.ClaimOccurrences(t.Context(), old)
			require.NoError(t, err)
			return claimed
		}
		require.Empty(t, claimOld())
		s.record(tenant(0), jobs(1, occurrence.Record{Trigger: "b"}))
		filling := s.claimUnder(twoInAllQueues, 1, 0)
		s.record(tenant(0), jobs(20, occurrence.Record{Trigger: "a"}))

		time.Sleep(5 * time.Minute)
		claimed := claimOld()
		assert.Len(t, claimed, 2)
		s.complete(append(claimed, filling...))

		time.Sleep(time.Minute)
		assert.Len(t, claimOld(), 10, "the new worker is gone")
	})
}

// A scan stops when it has enough keys. If these have several priorities, the first ones can have more to give.
func TestUrgentBacklogOfAKeyGoesBeforeOtherKeys(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newJobShop(t)
		s.record(tenant(0), keyedJobs(20, 1))
		s.record(tenant(0), jobs(6, occurrence.Record{Trigger: "a", IdempotencyID: "urgent", LimitKey: "urgent", Priority: 1}))
		claimed := s.claimUnder(occurrence.LimitOptions{Concurrency: 10, PerKey: true}, 5, 0)
		require.Len(t, claimed, 5)
		for _, job := range claimed {
			assert.Equal(t, "urgent", job.LimitKey)
		}
	})
}
