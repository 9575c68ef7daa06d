package cost_test

import (
	"slices"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/observe"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/trigger"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A wrapper shows only the methods that users' wrappers have.
type wrapper struct{ store.Wrapper }

// readMonitor returns the first status of a new monitor.
func readMonitor(t *testing.T, s observe.Store) observe.Status {
	t.Helper()
	m := observe.New(s, observe.Options{Interval: time.Hour})
	for deadline := time.Now().Add(time.Minute); ; {
		status, err := m.Status(t.Context()) // it waits while the store is read
		if err == nil {
			return status
		}
		require.True(t, time.Now().Before(deadline), "%v", err)
	}
}

// settleAll claims what is due in a queue or an event store, and completes or quarantines it.
func settleAll(t *testing.T, s engine.Store, scope countersign.Scope, trigger string, end occurrence.State) {
	t.Helper()
	for {
		claimed, err := s.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{Scope: scope, Triggers: []string{trigger}, Worker: "w", Max: 500})
		require.NoError(t, err)
		if len(claimed) == 0 {
			return
		}
		concurrently(t, 0, len(claimed), func(i int) error {
			if end == occurrence.Quarantined {
				return errorOf(s.FailOccurrence(t.Context(), occurrence.FailOccurrence{Scope: claimed[i].Scope, Lease: claimed[i].Lease, Error: "no", Never: true}))
			}
			return errorOf(s.CompleteOccurrence(t.Context(), occurrence.CompleteOccurrence{Scope: claimed[i].Scope, Lease: claimed[i].Lease}))
		})
	}
}

func allowLeases(t testing.TB, s engine.Store, scope countersign.Scope, trigger string) {
	t.Helper()
	require.NoError(t, errorOf(s.ConfigureTrigger(t.Context(), occurrence.ConfigureTrigger{Scope: scope, Trigger: trigger, LiveLeases: 500})))
}

// addTenants gives each new tenant a job that is due, one for next year, and one that is completed.
func addTenants(t *testing.T, db *meteredDB, first, end int) {
	t.Helper()
	s := db.newProcess()
	registerTriggers(t, s, "due", "later", "done")
	records := slices.Concat(jobsOf("due", 0, 1), jobsOf("later", 0, 1), jobsOf("done", 0, 1))
	records[1].NotBefore = db.clock.Now().AddDate(1, 0, 0)
	concurrently(t, first, end, func(i int) error { return record(t.Context(), s, tenant(i).Scope(), records...) })
	settleAll(t, s, countersign.Scope{EventStore: shop.EventStore}, "done", occurrence.Completed)
}

const fewTenants = 12

// requireFewMoreStatements runs each look at some tenants and at ten times as many. A statement for each tenant would add more than 100.
func requireFewMoreStatements(t *testing.T, db *meteredDB, add func(first, end int), looks map[string]func(s engine.Store, tenants int)) {
	t.Helper()
	before := map[string]readCost{}
	add(0, fewTenants)
	for name, look := range looks {
		before[name] = db.costOf(func() { look(db.newProcess(), fewTenants) })
	}
	add(fewTenants, 10*fewTenants)
	for name, look := range looks {
		after := db.costOf(func() { look(db.newProcess(), 10*fewTenants) })
		t.Logf("%s: %+v, then %+v", name, before[name], after)
		assert.LessOrEqual(t, after.statements, before[name].statements+20, name)
		assert.LessOrEqual(t, after.rows, 11*before[name].rows, name)
	}
}

func monitorAndRetention(t *testing.T) map[string]func(s engine.Store, tenants int) {
	return map[string]func(s engine.Store, tenants int){
		"monitor": func(s engine.Store, tenants int) {
			assert.Len(t, readMonitor(t, wrapper{store.Wrap(s)}).Jobs, 3*tenants)
		},
		"retention": func(s engine.Store, _ int) {
			pruned, err := retention.PruneAll(t.Context(), s, retention.Policy{Jobs: time.Hour}, nil)
			require.NoError(t, err)
			assert.Zero(t, pruned.Jobs)
		},
	}
}

func TestLooksReadNoFinishedJobs(t *testing.T) {
	db := openMetered(t, "memory")
	s := db.newProcess()
	registerTriggers(t, s, "t")
	allowLeases(t, s, shop.Scope(), "t")
	looks := func() {
		s := wrapper{store.Wrap(db.newProcess())}
		assert.Len(t, readMonitor(t, s).Jobs, 1, "its metrics are 0, not missing")
		require.NoError(t, errorOf(ops.Status(t.Context(), s)))
		require.NoError(t, errorOf(ops.List(t.Context(), s, ops.Filter{})))
		found, err := ops.Find(t.Context(), s, "t")
		require.NoError(t, err)
		require.Len(t, found, 1)
		require.NoError(t, errorOf(ops.Show(t.Context(), s, found[0].Subject, ops.ShowOptions{})))
	}
	var costs []readCost
	for _, ids := range [][2]int{{0, 10}, {10, 100}} {
		require.NoError(t, record(t.Context(), s, shop.Scope(), jobsOf("t", ids[0], ids[1])...))
		settleAll(t, s, shop.Scope(), "t", occurrence.Completed)
		costs = append(costs, db.costOf(looks))
	}
	assert.Equal(t, costs[0], costs[1])
	statuses, err := s.ReadQueue(t.Context(), shop.Scope())
	require.NoError(t, err)
	assert.Equal(t, map[occurrence.State]int{occurrence.Completed: 100}, statuses[0].Counts)
}

// addVariedTenants adds tenants whose triggers are in all kinds of states, with more jobs than the first limits of a count.
func addVariedTenants(t *testing.T, db *meteredDB, s engine.Store) {
	t.Helper()
	ctx := t.Context()
	addTenants(t, db, 0, fewTenants)
	registerTriggers(t, s, "t")
	configure := func(i int, req occurrence.ConfigureTrigger) {
		req.Scope = tenant(i).Scope()
		require.NoError(t, errorOf(s.ConfigureTrigger(ctx, req)))
	}
	configure(0, occurrence.ConfigureTrigger{Trigger: "t"})    // it has neither jobs nor settings
	configure(1, occurrence.ConfigureTrigger{Trigger: "done"}) // it has only a finished job
	configure(2, occurrence.ConfigureTrigger{Trigger: "t", Pause: true, Operator: "ann", Reason: "why"})
	for i, n := range []int{15, 16, 17, 130} {
		require.NoError(t, record(ctx, s, tenant(3+i).Scope(), jobsOf("t", 0, n)...))
	}
	require.NoError(t, errorOf(s.ClaimOccurrences(ctx, occurrence.ClaimOccurrences{Scope: tenant(5).Scope(), Triggers: []string{"t"}, Worker: "w"})))
	settleAll(t, s, tenant(7).Scope(), "due", occurrence.Quarantined)
	for i, r := range jobsOf("t", 0, 3) { // the oldest job has the lowest priority
		r.Priority = i
		require.NoError(t, record(ctx, s, tenant(8).Scope(), r))
		db.clock.Advance(time.Second)
	}
	delayed := jobsOf("t", 0, 1)
	delayed[0].NotBefore = db.clock.Now().Add(time.Second)
	require.NoError(t, record(ctx, s, countersign.Application(shop.EventStore), delayed...))
	require.NoError(t, s.SetSchedule(ctx, occurrence.SetSchedule{Scope: tenant(9).Scope(), Schedule: occurrence.Schedule{ID: "s", Trigger: "t", Cron: "@hourly", Payload: []byte("1")}}))
	require.NoError(t, errorOf(s.RegisterTriggers(ctx, trigger.RegisterTriggers{EventStore: shop.EventStore, Triggers: []trigger.Trigger{{ID: "t", Schema: []byte("false")}}})))
	db.clock.Advance(time.Hour)
	require.NoError(t, errorOf(s.TickSchedules(ctx, tenant(9).Scope()))) // the tick is refused
}

func TestBatchesGiveTheAnswersOfSingleQueues(t *testing.T) {
	onEachBackend(t, func(t *testing.T, db *meteredDB) {
		s := db.newProcess()
		began := db.clock.Now()
		addVariedTenants(t, db, s)

		scopes, err := s.ListQueues(t.Context())
		require.NoError(t, err)
		var want []observe.Jobs
		ofT := map[string]occurrence.TriggerStatus{}
		for _, scope := range scopes {
			triggers, err := s.ReadQueue(t.Context(), scope)
			require.NoError(t, err)
			for _, status := range triggers {
				delete(status.Counts, occurrence.Completed)
				want = append(want, observe.Jobs{Queue: scope, TriggerStatus: status})
				if status.Trigger == "t" {
					ofT[scope.Namespace] = status
				}
			}
		}
		assert.Equal(t, want, readMonitor(t, s).Jobs)
		assert.Len(t, want, 3*fewTenants+7)
		assert.NotContains(t, ofT, "tenant-0")
		assert.Equal(t, map[occurrence.State]int{occurrence.Waiting: 16, occurrence.InProgress: 1}, ofT["tenant-5"].Counts)
		assert.Equal(t, map[occurrence.State]int{occurrence.Waiting: 130}, ofT["tenant-6"].Counts)
		assert.Equal(t, began, ofT["tenant-8"].WaitingSince)
		assert.Equal(t, began.Add(4*time.Second), ofT[""].WaitingSince)

		backlogs, err := ops.Status(t.Context(), s)
		require.NoError(t, err)
		waitsOf := map[string]ops.WaitCounts{}
		for _, b := range backlogs {
			waitsOf[b.Name] = b.Waits
		}
		for name, due := range map[string]int{"tenant-3": 15, "tenant-4": 16, "tenant-5": 16, "tenant-6": 130, "tenant-8": 3} {
			assert.Equal(t, ops.WaitCounts{Due: due}, waitsOf["trigger/shop/"+name+"/t"], name)
		}
	})
}

func TestMonitorReadsMoreQueuesThanOneBatchHas(t *testing.T) {
	const tenants = 1100
	db := openMetered(t, "memory")
	s := db.newProcess()
	registerTriggers(t, s, "t")
	concurrently(t, 0, tenants, func(n int) error { return record(t.Context(), s, tenant(n).Scope(), jobsOf("t", 0, 2)...) })
	waiting := 0
	cost := db.costOf(func() {
		for _, j := range readMonitor(t, db.newProcess()).Jobs {
			waiting += j.Counts[occurrence.Waiting]
		}
	})
	assert.Equal(t, 2*tenants, waiting)
	assert.Less(t, cost.statements, int64(30))
}

// Old jobs lie in few queues, before and behind the places where a step stops looking.
func TestRetentionPassesOverNoOldJob(t *testing.T) {
	db := openMetered(t, "memory")
	s := db.newProcess()
	registerTriggers(t, s, "t")
	concurrently(t, 0, 1300, func(i int) error { return record(t.Context(), s, tenant(i).Scope(), jobsOf("t", 0, 1)...) })
	scopes, err := s.ListQueues(t.Context())
	require.NoError(t, err)
	for _, i := range []int{0, 1, 3, 15, 16 + 1111, 1299} {
		settleAll(t, s, scopes[i], "t", occurrence.Completed)
	}
	cancel := occurrence.CancelOccurrence{Scope: scopes[1200], ID: occurrence.ID(scopes[1200], "t", "0"), Operator: "ann", Reason: "why"}
	require.NoError(t, errorOf(s.CancelOccurrence(t.Context(), cancel)))
	db.clock.Advance(2 * time.Hour)
	settleAll(t, s, scopes[2], "t", occurrence.Completed)
	pruned, err := retention.PruneAll(t.Context(), s, retention.Policy{Jobs: time.Hour}, nil)
	require.NoError(t, err)
	assert.Equal(t, 7, pruned.Jobs)
}

// The oldest waiting job is behind its order key, and newer ones have more priorities than are looked at.
func TestWaitingSinceCountsJobsBehindAnOrderKey(t *testing.T) {
	db := openMetered(t, "memory")
	s := db.newProcess()
	registerTriggers(t, s, "t")
	allowLeases(t, s, shop.Scope(), "t")
	began := db.clock.Now()
	ordered := jobsOf("t", 0, 200)
	for i := range ordered {
		ordered[i].OrderKey = "key"
	}
	require.NoError(t, record(t.Context(), s, shop.Scope(), ordered...))
	claimed, err := s.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{Scope: shop.Scope(), Worker: "w", Max: 10})
	require.NoError(t, err)
	require.Len(t, claimed, 1)
	db.clock.Advance(time.Second)
	newer := jobsOf("t", 200, 230)
	for i := range newer {
		newer[i].Priority = i + 1
	}
	require.NoError(t, record(t.Context(), s, shop.Scope(), newer...))
	status := readMonitor(t, s).Jobs[0]
	assert.Equal(t, began, status.WaitingSince)
	assert.Equal(t, 229, status.Counts[occurrence.Waiting])
}
