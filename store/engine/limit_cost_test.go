package engine_test

import (
	"context"
	"fmt"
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

// claimUnder claims as a worker whose code gives the trigger "a" a limit, and "b" none.
func (s *jobShop) claimUnder(limit occurrence.LimitOptions, most int, wait time.Duration) []occurrence.Claimed {
	req := occurrence.ClaimOccurrences{Scope: wholeShop, Worker: "w", Max: most, Wait: wait, Lease: occurrence.MaxLease, Triggers: []string{"a", "b"}}
	req.Definitions = map[string]occurrence.Definition{"a": {LiveLeases: 100_000}, "b": {}}
	req.Limits = map[string][]occurrence.LimitDefinition{"a": {{Name: "limit", LimitOptions: limit}}, "b": nil}
	all, err := s.ClaimOccurrences(s.Context(), req)
	require.NoError(s, err)
	return all
}

// keyedJobs returns so many jobs for each of some keys.
func keyedJobs(keys, each int) (all []occurrence.Record) {
	for k := range keys {
		key := fmt.Sprint("key-", k)
		all = append(all, jobs(each, occurrence.Record{Trigger: "a", IdempotencyID: key + "/", LimitKey: key})...)
	}
	return all
}

var (
	onePerKey      = occurrence.LimitOptions{Concurrency: 1, PerKey: true}
	hourlyPerKey   = occurrence.LimitOptions{RateLimit: occurrence.RateLimit{Count: 1, Period: time.Hour}, PerKey: true}
	twoInAllQueues = occurrence.LimitOptions{Concurrency: 2}
)

// useUpAll claims and completes jobs until none can begin.
func (s *jobShop) useUpAll(limit occurrence.LimitOptions) {
	for claimed := s.claimUnder(limit, 100, 0); len(claimed) > 0; claimed = s.claimUnder(limit, 100, 0) {
		s.complete(claimed)
	}
}

func TestCostOfClaimsIgnoresWhatWaitsForLimits(t *testing.T) {
	tier.Slow(t)
	work := func(s *jobShop, limit occurrence.LimitOptions, most, want int) func() {
		return func() {
			claimed := s.claimUnder(limit, most, 0)
			require.Len(s, claimed, want)
			s.complete(claimed)
		}
	}
	behindFullKey := func(key string) func(s *jobShop, n int) func() {
		return func(s *jobShop, n int) func() {
			s.record(tenant(0), jobs(n, occurrence.Record{Trigger: "a", IdempotencyID: "full", LimitKey: key}))
			require.Len(s, s.claimUnder(onePerKey, 32, 0), 1)
			s.record(tenant(0), jobs(20, occurrence.Record{Trigger: "a", IdempotencyID: "free", LimitKey: "free"}))
			return work(s, onePerKey, 32, 1)
		}
	}
	for name, prepare := range map[string]func(s *jobShop, n int) func(){
		"jobs behind a full key":         behindFullKey("full"),
		"jobs behind the key of a queue": behindFullKey(""),
		"keys with one job": func(s *jobShop, n int) func() {
			s.record(tenant(0), keyedJobs(n, 1))
			return work(s, onePerKey, 16, 16)
		},
		"keys with a backlog": func(s *jobShop, n int) func() {
			s.record(tenant(0), keyedJobs(n/10, 20))
			for range n/10/8 + 1 {
				work(s, onePerKey, 8, 8)()
			}
			return work(s, onePerKey, 8, 8)
		},
		"full keys beside another kind": func(s *jobShop, n int) func() {
			s.record(tenant(0), keyedJobs(n+600, 2)) // the last step of a round is cheaper
			s.useUpAll(hourlyPerKey)
			s.record(tenant(0), jobs(20, occurrence.Record{Trigger: "b"}))
			return work(s, hourlyPerKey, 1, 1)
		},
		"queues behind a full limit": func(s *jobShop, n int) func() {
			for i := range n / 4 {
				s.record(tenant(i), jobs(2, occurrence.Record{Trigger: "a"}))
			}
			require.Len(s, s.claimUnder(twoInAllQueues, 32, 0), 2)
			return work(s, twoInAllQueues, 32, 0)
		},
		"queues that take turns in a limit": func(s *jobShop, n int) func() {
			for i := range n / 4 {
				s.record(tenant(i), jobs(2, occurrence.Record{Trigger: "a"}))
			}
			return work(s, twoInAllQueues, 32, 2)
		},
	} {
		t.Run(name, func(t *testing.T) {
			measure := func(n int) (cost claimCost) {
				synctest.Test(t, func(t *testing.T) {
					s := newJobShop(t)
					step := prepare(s, n)
					step()
					step()
					s.meter.claimCost = claimCost{}
					for range 8 {
						step()
					}
					cost = s.meter.claimCost
				})
				return cost
			}
			few, many := measure(400), measure(2_000)
			t.Logf("%+v and %+v", few, many)
			assert.Less(t, many.rows, few.rows*3/2)
			assert.Less(t, many.calls, few.calls*3/2)
		})
	}
}

func TestJobAmongManyFullKeysIsFound(t *testing.T) {
	for _, wait := range []time.Duration{0, time.Second} {
		synctest.Test(t, func(t *testing.T) {
			s := newJobShop(t)
			s.record(tenant(0), keyedJobs(600, 2))
			s.useUpAll(hourlyPerKey)
			for i, priority := range []int{0, 0, 0, 5, -5, 0} {
				key := fmt.Sprint("new-", i)
				s.record(tenant(0), jobs(1, occurrence.Record{Trigger: "a", IdempotencyID: key, LimitKey: key, Priority: priority}))
				claimed := s.claimUnder(hourlyPerKey, 32, wait)
				require.Len(t, claimed, 1)
				assert.Equal(t, key, claimed[0].LimitKey)
				s.complete(claimed)
			}
		})
	}
}

// After some claims that have met no full key, a search no longer looks for one.
func TestUnexpectedFullKeyTakesNothingFromAClaim(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newJobShop(t)
		s.record(tenant(0), keyedJobs(50, 10))
		s.record(tenant(0), jobs(10, occurrence.Record{Trigger: "b", Priority: -1}))
		running := s.claimUnder(onePerKey, 1, 0)[0]
		for range 40 {
			claimed := s.claimUnder(onePerKey, 4, 0)
			require.Len(t, claimed, 4)
			for _, job := range claimed {
				require.Equal(t, "a", job.Trigger)
				require.NotEqual(t, running.LimitKey, job.LimitKey)
			}
			s.complete(claimed)
		}
	})
}

func TestClaimRestsAfterARoundOfFullKeys(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newJobShop(t)
		s.record(tenant(0), keyedJobs(300, 2))
		s.useUpAll(hourlyPerKey)
		cost := func(wait time.Duration) int {
			s.meter.claimCost = claimCost{}
			require.Empty(t, s.claimUnder(hourlyPerKey, 32, wait))
			return s.meter.rows
		}
		round := cost(0)
		assert.Less(t, cost(time.Second), 3*round)
	})
}

// A slowReader takes a millisecond for each read.
type slowReader struct{ driver.Driver }

func (d slowReader) Read(ctx context.Context, reads ...*driver.Read) error {
	time.Sleep(time.Millisecond)
	return d.Driver.Read(ctx, reads...)
}

// 34 tenants share two full keys. A claim that has just searched them all reads the keys first.
func TestFullKeysSpareTheSearchOfEachTenant(t *testing.T) {
	const wait = time.Minute
	type searchCost struct {
		rows int
		took time.Duration
	}
	blocked := func(t *testing.T) (s *jobShop, running []occurrence.Claimed, search searchCost) {
		s = newJobShop(t)
		for n := range 34 {
			s.record(tenant(n), keyedJobs(2, 3))
		}
		s = s.on(slowReader{s.meter})
		running = s.claimUnder(onePerKey, 32, 0)
		require.Len(t, running, 2)
		require.Empty(t, s.claimUnder(onePerKey, 32, 0)) // it also does what is due on an idle store
		s.meter.claimCost = claimCost{}
		began := time.Now()
		require.Empty(t, s.claimUnder(onePerKey, 32, 0))
		return s, running, searchCost{s.meter.rows, time.Since(began)}
	}
	synctest.Test(t, func(t *testing.T) {
		s, running, search := blocked(t)
		s.meter.claimCost = claimCost{}
		claimed := make(chan []occurrence.Claimed)
		go func() { claimed <- s.claimUnder(onePerKey, 32, wait) }()
		time.Sleep(2 * search.took) // another search would have ended, and the blockade still holds
		synctest.Wait()
		assert.Less(t, s.meter.rows, search.rows/4)
		s.complete(running[:1])
		assert.Len(t, <-claimed, 1)
	})
	synctest.Test(t, func(t *testing.T) { // a job with another key waits only for a moment
		s, _, _ := blocked(t)
		s.record(tenant(20), jobs(1, occurrence.Record{Trigger: "a", IdempotencyID: "new", LimitKey: "free"}))
		began := time.Now()
		require.Len(t, s.claimUnder(onePerKey, 32, wait), 1)
		assert.Less(t, time.Since(began), 200*time.Millisecond)
	})
	synctest.Test(t, func(t *testing.T) { // a key with room ends the blockade at once
		s, running, _ := blocked(t)
		s.complete(running[:1])
		began := time.Now()
		require.Len(t, s.claimUnder(onePerKey, 32, wait), 1)
		assert.Less(t, time.Since(began), 30*time.Millisecond)
	})
}

func TestUnusedKeysGoAway(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newJobShop(t)
		s.record(tenant(0), keyedJobs(300, 1))
		running := s.claimUnder(onePerKey, 1, 0)
		s.useUpAll(onePerKey)
		require.Equal(t, 300, s.countRows("limit_keys"))

		require.Empty(t, s.claimUnder(onePerKey, 1, 4*time.Minute))
		assert.Equal(t, 1, s.countRows("limit_keys"), "the key of the running job")
		s.complete(running)
		require.Empty(t, s.claimUnder(onePerKey, 1, 2*time.Minute))
		assert.Zero(t, s.countRows("limit_keys"))
	})
}

func (s *jobShop) countRows(name string) int {
	for _, t := range engine.Tables() {
		if t.Name != name {
			continue
		}
		read := driver.Read{Query: &driver.Query{Table: t, Equal: 1}, LookUps: driver.Rows{Width: 1, Values: []any{wholeShop.EventStore}}}
		require.NoError(s, s.meter.Read(s.Context(), &read))
		return read.Found.Len()
	}
	s.Fatalf("there is no table %s", name)
	return 0
}
