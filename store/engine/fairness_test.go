package engine_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func kind(n int) string { return fmt.Sprint("kind ", n) }

// fill gives each kind of a queue a backlog and room for all of it. The kinds alternate.
func (s *jobShop) fill(queue countersign.Scope, kinds, backlog int, pattern occurrence.Record) {
	all := jobs(kinds*backlog, pattern)
	for i := range all {
		all[i].Trigger = kind(i % kinds)
	}
	for k := range kinds {
		s.register(kind(k))
		s.configure(occurrence.ConfigureTrigger{Scope: queue, Trigger: kind(k), LiveLeases: 1000})
	}
	s.record(queue, all)
	time.Sleep(time.Microsecond)
}

// processes returns a function that gives the process for the next claim. With 0, each is new.
func (s *jobShop) processes(n int, o engine.Options) func() *jobShop {
	o.BusyTimeout = time.Minute
	var all []*jobShop
	claims := 0
	return func() *jobShop {
		claims++
		if n == 0 || len(all) < n {
			other := *s
			other.Store = engine.New(s.meter, o)
			all = append(all, &other)
			return &other
		}
		return all[claims%n]
	}
}

var withPartitions = engine.Options{Partition: func(...string) uint16 { return 1 }}

// The first tenant has the oldest jobs, and more kinds than a search scans. Still no tenant gets a second job before all have one.
func TestQueuesTakeTurns(t *testing.T) {
	tier.Slow(t)
	for _, c := range []struct {
		tenants, kinds, most, processes int
		options                         engine.Options
	}{
		{tenants: 2, kinds: 1, most: 1, processes: 1},
		{tenants: 2, kinds: 1, most: 1000, processes: 1},
		{tenants: 12, kinds: 10, most: 1},
		{tenants: 3, kinds: 50, most: 1},
		{tenants: 3, kinds: 50, most: 2, processes: 2},
		{tenants: 40, kinds: 1, most: 3},
		{tenants: 150, kinds: 50, most: 1, processes: 1},
		{tenants: 150, kinds: 1, most: 7, processes: 3},
		{tenants: 150, kinds: 50, most: 1000, processes: 1},
		{tenants: 5, kinds: 10, most: 1, options: withPartitions},
		{tenants: 70, kinds: 50, most: 1, processes: 1, options: withPartitions},
	} {
		t.Run(fmt.Sprintf("%d tenants, %d kinds, %d at a time, %d processes", c.tenants, c.kinds, c.most, c.processes), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				const rounds = 3
				s := newJobShop(t)
				s.fill(tenant(0), c.kinds, 200/c.kinds, occurrence.Record{})
				for i := 1; i < c.tenants; i++ {
					s.fill(tenant(i), 1, rounds, occurrence.Record{})
				}
				next := s.processes(c.processes, c.options)
				var order []occurrence.Claimed
				for len(order) < rounds*c.tenants {
					claimed := next().claim(wholeShop, c.most)
					require.NotEmpty(t, claimed)
					order = append(order, claimed...)
				}
				for i, job := range order[:rounds*c.tenants] {
					require.Equal(t, fmt.Sprint(i/c.tenants), job.IdempotencyID, "job %d, of tenant %s", i, job.Scope.Namespace)
				}
			})
		})
	}
}

func TestNewTenantWaitsOneRoundAtMost(t *testing.T) {
	for _, tenants := range []int{1, 100} {
		synctest.Test(t, func(t *testing.T) {
			s := newJobShop(t)
			for i := range tenants {
				s.fill(tenant(i), 1, 5, occurrence.Record{})
			}
			s.claim(wholeShop, 2)
			time.Sleep(time.Millisecond)
			s.fill(tenant(tenants), 1, 1, occurrence.Record{})
			waited := 0
			for s.claim(wholeShop, 1)[0].Scope != tenant(tenants) {
				waited++
			}
			assert.LessOrEqual(t, waited, tenants)
		})
	}
}

func TestUrgentJobsDontCostTheirQueueItsTurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newJobShop(t)
		s.fill(tenant(0), 1, 10, occurrence.Record{})
		s.fill(tenant(1), 1, 10, occurrence.Record{})
		for i := range 6 {
			s.fill(tenant(1), 1, 1, occurrence.Record{IdempotencyID: fmt.Sprint("urgent ", i), Priority: 1})
			require.Contains(t, s.claim(wholeShop, 1)[0].IdempotencyID, "urgent")
			require.Equal(t, tenant(i%2), s.claim(wholeShop, 1)[0].Scope)
		}
	})
}

func TestHigherPriorityGoesFirstAmongManyQueues(t *testing.T) {
	for _, c := range [][2]int{{0, 1}, {-1, 0}, {-200, -100}, {5, 6}, {100, 101}, {-occurrence.MaxPriority, occurrence.MaxPriority}} {
		for _, delay := range []time.Duration{0, time.Millisecond} {
			synctest.Test(t, func(t *testing.T) {
				s := newJobShop(t)
				for i := range 120 {
					s.fill(tenant(i), 1, 2, occurrence.Record{Priority: c[0]})
				}
				s.claim(wholeShop, 1)
				for _, i := range []int{0, 60, 119, 120} {
					s.fill(tenant(i), 1, 1, occurrence.Record{IdempotencyID: "urgent", Priority: c[1], NotBefore: time.Now().Add(delay)})
					time.Sleep(delay)
					require.Equal(t, "urgent0", s.claim(wholeShop, 1)[0].IdempotencyID, "%v, tenant %d", c, i)
				}
			})
		}
	}
}

// Most kinds are full after one job, some are paused, and the backlogs lie one behind the other. Each claim must still take what a look at
// all jobs would.
func TestOrderInOneQueueHoldsAmongManyKinds(t *testing.T) {
	for seed := range uint64(6) {
		synctest.Test(t, func(t *testing.T) {
			random := rand.New(rand.NewPCG(seed, 0))
			s := newJobShop(t)
			room := map[string]int{}
			var waiting []occurrence.Record
			for _, k := range random.Perm([]int{20, 80}[seed%2]) {
				s.register(kind(k))
				room[kind(k)] = []int{0, 1, 1, 1, 2, 50}[random.IntN(6)]
				s.configure(occurrence.ConfigureTrigger{Scope: tenant(0), Trigger: kind(k), LiveLeases: room[kind(k)], Pause: room[kind(k)] == 0})
				for _, job := range jobs(1+random.IntN(12), occurrence.Record{Trigger: kind(k), IdempotencyID: kind(k) + "/"}) {
					job.Priority = random.IntN(10) / 8
					waiting = append(waiting, job)
				}
			}
			s.record(tenant(0), waiting)
			slices.SortStableFunc(waiting, func(a, b occurrence.Record) int { return b.Priority - a.Priority })
			var running []occurrence.Claimed
			for range 25 {
				most := 1 + random.IntN(12)
				var want, got []string
				waiting = slices.DeleteFunc(waiting, func(job occurrence.Record) bool {
					isTaken := len(want) < most && room[job.Trigger] > 0
					if isTaken {
						room[job.Trigger]--
						want = append(want, job.IdempotencyID)
					}
					return isTaken
				})
				for _, job := range s.claim(tenant(0), most) {
					got = append(got, job.IdempotencyID)
					running = append(running, job)
				}
				require.Equal(t, want, got, "seed %d", seed)
				for ; len(running) > 10; running = running[1:] {
					s.complete(running[:1])
					room[running[0].Trigger]++
				}
			}
		})
	}
}

func TestCostOfAClaimFollowsWhatItTakes(t *testing.T) {
	tier.Slow(t)
	for name, prepare := range map[string]func(s *jobShop, n int){
		"kinds":   func(s *jobShop, n int) { s.fill(tenant(0), n, 12, occurrence.Record{}) },
		"backlog": func(s *jobShop, n int) { s.fill(tenant(0), 40, n/2, occurrence.Record{}) },
		"tenants": func(s *jobShop, n int) {
			for i := range n {
				s.fill(tenant(i), 1, 12, occurrence.Record{Priority: 100})
			}
		},
		"paused tenants": func(s *jobShop, n int) {
			for i := range 2*n + 40 {
				s.fill(tenant(i), 1, 10, occurrence.Record{})
				s.configure(occurrence.ConfigureTrigger{Scope: tenant(i), Trigger: kind(0), Pause: i < 2*n})
			}
		},
		"priorities of a paused kind": func(s *jobShop, n int) {
			s.fill(tenant(0), 40, 10, occurrence.Record{})
			all := jobs(10*n, occurrence.Record{Trigger: "a"})
			for i := range all {
				all[i].Priority = i
			}
			s.record(tenant(0), all)
			s.configure(occurrence.ConfigureTrigger{Scope: tenant(0), Trigger: "a", Pause: true})
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var costs []claimCost
				for _, n := range []int{20, 200} {
					s := newJobShop(t)
					prepare(s, n)
					s.complete(s.claim(wholeShop, 10))
					s.meter.rows = 0
					s.meter.calls = 0
					for range 20 {
						require.Len(t, s.claim(wholeShop, 10), 10)
					}
					costs = append(costs, s.meter.claimCost)
				}
				t.Logf("rows and look-ups: %d, then %d; calls: %d, then %d", costs[0].rows, costs[1].rows, costs[0].calls, costs[1].calls)
				assert.LessOrEqual(t, costs[1].rows, 2*costs[0].rows)
			})
		})
	}
}

func TestClaimsInALargeScopeTakeAShortcut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, db := newWarmShop(t)
		s.fill(tenant(0), 40, 1, occurrence.Record{NotBefore: time.Now().Add(time.Hour)})
		db.fullLook = 20 * time.Millisecond
		s.work(20)
		db.fullLooks = 0
		s.work(100)
		assert.Less(t, db.fullLooks, 5)

		s.record(tenant(0), jobs(1, occurrence.Record{Trigger: kind(0), IdempotencyID: "urgent", Priority: 1}))
		time.Sleep(2 * time.Second)
		assert.Equal(t, []string{"urgent0"}, s.work(1), "the shortcut ends")

		s.work(80)
		s.record(tenant(0), jobs(1, occurrence.Record{Trigger: kind(1), IdempotencyID: "last"}))
		assert.Equal(t, []string{"last0"}, s.work(1), "a full search follows if the shortcut finds nothing")
	})
}
