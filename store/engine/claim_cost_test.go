package engine_test

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/trigger"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A claimMeter counts the rows and look-ups of reads, and the calls that would be round trips.
type claimMeter struct {
	driver.Driver
	mu sync.Mutex // for calls at the same time; a test reads the cost after they have returned
	claimCost
}

type claimCost struct{ rows, calls int }

func (m *claimMeter) count(reads []*driver.Read) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.calls++
	for _, r := range reads {
		m.rows += r.LookUps.Len() + r.Found.Len()
	}
}

func (m *claimMeter) Read(ctx context.Context, reads ...*driver.Read) error {
	defer m.count(reads)
	return m.Driver.Read(ctx, reads...)
}

func (m *claimMeter) Transact(ctx context.Context, body func(context.Context, driver.Tx) error) error {
	m.count(nil)
	return m.Driver.Transact(ctx, func(ctx context.Context, tx driver.Tx) error { return body(ctx, claimMeterTx{tx, m}) })
}

type claimMeterTx struct {
	driver.Tx
	meter *claimMeter
}

func (t claimMeterTx) Read(ctx context.Context, reads ...*driver.Read) error {
	defer t.meter.count(reads)
	return t.Tx.Read(ctx, reads...)
}

// A jobShop is an event store with queues. Use it in a bubble of synctest, where no sweep becomes due by itself.
type jobShop struct {
	*testing.T
	engine.Store
	base  *memory.Store
	meter *claimMeter
}

var wholeShop = countersign.Scope{EventStore: "shop"}

func tenant(n int) countersign.Scope {
	return countersign.Namespace{EventStore: "shop", Name: fmt.Sprint(n)}.Scope()
}

func newJobShop(t *testing.T) *jobShop {
	base := usedStore(t)
	s := &jobShop{T: t, base: base, meter: &claimMeter{Driver: engine.DriverOf(base.Store)}}
	s.Store = engine.New(s.meter, engine.Options{BusyTimeout: time.Minute})
	s.register("a", "b")
	return s
}

// on returns the same shop as another process sees it.
func (s *jobShop) on(db driver.Driver) *jobShop {
	other := *s
	other.Store = engine.New(db, engine.Options{BusyTimeout: time.Minute})
	return &other
}

func (s *jobShop) register(ids ...string) {
	for _, id := range ids {
		_, err := s.RegisterTriggers(s.Context(), trigger.RegisterTriggers{EventStore: "shop", Triggers: []trigger.Trigger{{ID: id, Schema: []byte("true")}}})
		require.NoError(s, err)
	}
}

func (s *jobShop) configure(req occurrence.ConfigureTrigger) {
	req.Operator = "ann"
	_, err := s.ConfigureTrigger(s.Context(), req)
	require.NoError(s, err)
}

// jobs returns n jobs like the pattern.
func jobs(n int, pattern occurrence.Record) []occurrence.Record {
	all := make([]occurrence.Record, n)
	for i := range all {
		all[i] = pattern
		all[i].IdempotencyID += fmt.Sprint(i)
		all[i].Payload = []byte("1")
	}
	return all
}

func (s *jobShop) record(scope countersign.Scope, all []occurrence.Record) {
	for some := range slices.Chunk(all, 100) {
		results, err := s.RecordOccurrences(s.Context(), occurrence.RecordOccurrences{Scope: scope, Records: some})
		require.NoError(s, err)
		require.NoError(s, results[0].Err)
	}
}

func (s *jobShop) addIdleTenants(n int) {
	for i := range n {
		s.record(tenant(1000+i), jobs(1, occurrence.Record{Trigger: "a", NotBefore: time.Now().AddDate(1, 0, 0)}))
	}
}

func (s *jobShop) claim(scope countersign.Scope, most int, triggers ...string) []occurrence.Claimed {
	all, err := s.ClaimOccurrences(s.Context(), occurrence.ClaimOccurrences{Scope: scope, Worker: "w", Max: most, Triggers: triggers})
	require.NoError(s, err)
	return all
}

func (s *jobShop) complete(all []occurrence.Claimed) {
	for _, job := range all {
		_, err := s.CompleteOccurrence(s.Context(), occurrence.CompleteOccurrence{Scope: job.Scope, Lease: job.Lease})
		require.NoError(s, err)
	}
}

func (s *jobShop) schedule(scope countersign.Scope, id, cron string) {
	one := occurrence.Schedule{ID: id, Trigger: "a", Cron: cron, Payload: []byte("1")}
	require.NoError(s, s.SetSchedule(s.Context(), occurrence.SetSchedule{Scope: scope, Schedule: one}))
}

func (s *jobShop) tick(scope countersign.Scope) time.Duration {
	next, err := s.TickSchedules(s.Context(), scope)
	require.NoError(s, err)
	return next
}

// workOne records a job behind everything else. The function claims and completes it.
func (s *jobShop) workOne(scope, queue countersign.Scope, triggers ...string) func() {
	require.Empty(s, s.claim(scope, 32, triggers...))
	s.record(queue, jobs(1, occurrence.Record{Trigger: "a", IdempotencyID: "due"}))
	return func() {
		claimed := s.claim(scope, 32, triggers...)
		require.Len(s, claimed, 1)
		s.complete(claimed)
		require.Empty(s, s.claim(scope, 32, triggers...))
	}
}

func TestCostOfClaimsFollowsTheDueWork(t *testing.T) {
	tier.Slow(t)
	hot := occurrence.Record{Trigger: "a", OrderKey: "hot"}
	roomy := occurrence.ConfigureTrigger{Scope: tenant(0), Trigger: "a", LiveLeases: 10_000}
	for name, prepare := range map[string]func(s *jobShop, n int) (measured func()){
		"idle tenants": func(s *jobShop, n int) func() {
			s.addIdleTenants(n)
			return s.workOne(wholeShop, tenant(0))
		},
		"idle triggers": func(s *jobShop, n int) func() {
			for i := range n {
				s.register(fmt.Sprint(i))
				s.record(tenant(0), jobs(1, occurrence.Record{Trigger: fmt.Sprint(i), NotBefore: time.Now().Add(time.Hour)}))
			}
			return s.workOne(tenant(0), tenant(0))
		},
		"tenants with jobs for another worker": func(s *jobShop, n int) func() {
			for i := range n {
				s.record(tenant(i), jobs(1, occurrence.Record{Trigger: "b"}))
			}
			return s.workOne(wholeShop, tenant(0), "a")
		},
		"overdue timers of a paused tenant": func(s *jobShop, n int) func() {
			s.addIdleTenants(40)
			s.configure(occurrence.ConfigureTrigger{Scope: tenant(1), Trigger: "a", Pause: true})
			s.record(tenant(1), jobs(2*n, occurrence.Record{Trigger: "a", NotBefore: time.Now().Add(time.Second)}))
			time.Sleep(time.Second)
			return s.workOne(wholeShop, tenant(0))
		},
		"first claim of one order key": func(s *jobShop, n int) func() {
			s.configure(roomy)
			s.record(tenant(0), jobs(2*n, hot))
			s.record(tenant(0), jobs(1, occurrence.Record{Trigger: "a", IdempotencyID: "behind"}))
			return func() {
				claimed := s.claim(tenant(0), 32)
				require.Len(s, claimed, 2)
				require.Empty(s, s.claim(tenant(0), 32))
				s.complete(claimed)
			}
		},
		"one order key, recorded in a transaction each": func(s *jobShop, n int) func() {
			s.configure(roomy)
			for _, job := range jobs(3*n, hot) {
				require.NoError(s, s.base.Atomically(s.Context(), func(ctx context.Context, tx store.Backend) error {
					_, err := tx.RecordOccurrences(ctx, occurrence.RecordOccurrences{Scope: tenant(0), Records: []occurrence.Record{job}})
					return err
				}))
			}
			require.Len(s, s.claim(tenant(0), 32), 1)
			return s.workOne(tenant(0), tenant(0))
		},
		"many order keys whose first jobs wait": func(s *jobShop, n int) func() {
			s.configure(roomy)
			for _, pattern := range []occurrence.Record{{IdempotencyID: "first", NotBefore: time.Now().Add(time.Hour)}, {IdempotencyID: "second"}} {
				pattern.Trigger = "a"
				all := jobs(2*n, pattern)
				for i := range all {
					all[i].OrderKey = fmt.Sprint(i)
				}
				s.record(tenant(0), all)
			}
			return s.workOne(tenant(0), tenant(0))
		},
		"idle schedules": func(s *jobShop, n int) func() {
			for i := range n {
				s.schedule(tenant(i%2*i), fmt.Sprint(i), "@daily")
			}
			s.tick(wholeShop)
			s.tick(tenant(0))
			return func() {
				s.tick(wholeShop)
				s.tick(tenant(0))
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var costs []claimCost
				for _, n := range []int{100, 1000} {
					s := newJobShop(t)
					measured := prepare(s, n)
					s.meter.rows = 0
					s.meter.calls = 0
					measured()
					costs = append(costs, s.meter.claimCost)
				}
				t.Logf("rows and look-ups: %d, then %d", costs[0].rows, costs[1].rows)
				assert.LessOrEqual(t, costs[1].rows, 2*costs[0].rows, "rows")
				assert.LessOrEqual(t, costs[1].calls, 2*costs[0].calls, "calls")
			})
		})
	}
}

func TestDueSchedulesShareTransactions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newJobShop(t)
		for i := range 300 {
			s.schedule(tenant(i/2), fmt.Sprint(i), "* * * * *")
		}
		s.tick(wholeShop)
		time.Sleep(time.Minute)
		s.meter.calls = 0
		s.tick(wholeShop)
		assert.Less(t, s.meter.calls, 40)
		for i := range 150 {
			status, err := s.ReadQueue(t.Context(), tenant(i))
			require.NoError(t, err)
			require.Equal(t, 2, status[0].Counts[occurrence.Waiting])
		}
	})
}

// Each tenant has a backlog that a scan must skip. All get their turn, and after the first round that takes few reads.
func TestBusyTenantsAreServedInTurns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const tenants = 150
		s := newJobShop(t)
		for i := range tenants {
			s.record(tenant(i), jobs(40, occurrence.Record{Trigger: "a"}))
		}
		for round := range 2 {
			served := map[countersign.Scope]bool{}
			calls := 0
			for range 3 {
				s.meter.calls = 0
				claimed := s.claim(wholeShop, 100)
				calls += s.meter.calls
				for _, job := range claimed {
					served[job.Scope] = true
				}
				s.complete(claimed)
			}
			assert.Len(t, served, tenants)
			if round > 0 {
				assert.Less(t, calls, 40)
			}
		}
	})
}
