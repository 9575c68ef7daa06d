package cost_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const pageOfOps = 20

// listTwoPages requires two full pages without a common item.
func listTwoPages(t testing.TB, s store.Backend, f ops.Filter) {
	t.Helper()
	f.Limit = pageOfOps
	seen := map[countersign.Subject]bool{}
	for range 2 {
		page, err := ops.List(t.Context(), s, f)
		require.NoError(t, err)
		for _, i := range page.Items {
			seen[i.Subject] = true
		}
		f.After = page.Next
	}
	require.Len(t, seen, 2*pageOfOps, "%+v", f)
}

func search(t testing.TB, s store.Backend, text string) []ops.Item {
	t.Helper()
	page, err := ops.Search(t.Context(), s, text)
	require.NoError(t, err)
	return page.Items
}

func story(t testing.TB, s store.Backend, subject countersign.Subject) ops.Story {
	t.Helper()
	told, err := ops.Show(t.Context(), s, subject, ops.ShowOptions{})
	require.NoError(t, err)
	return told
}

// The story is that of a job which has run all the time in which the other jobs and the acts were recorded.
func TestOperationsReadNoMoreOfMoreFinishedRecords(t *testing.T) {
	db := openMetered(t, "memory")
	ctx := t.Context()
	s := db.newProcess()
	registerTriggers(t, s, "done", "long", "caused")
	require.NoError(t, record(ctx, s, shop.Scope(), occurrence.Record{Trigger: "long", IdempotencyID: "order", Payload: []byte("1")}))
	require.NoError(t, errorOf(s.ClaimOccurrences(ctx, occurrence.ClaimOccurrences{Scope: shop.Scope(), Worker: "w"})))
	id := occurrence.ID(shop.Scope(), "long", "order")
	long := countersign.NewSubject(countersign.JobSubject, id)
	require.NoError(t, record(countersign.WithCause(ctx, long), s, shop.Scope(), jobsOf("caused", 0, 1)...))
	allowLeases(t, s, shop.Scope(), "done")
	const step = 250
	add := func(first, end int) {
		for i := first; i < end; i += step {
			db.clock.Advance(time.Second)
			require.NoError(t, record(ctx, s, shop.Scope(), jobsOf("done", i, i+step)...))
			settleAll(t, s, shop.Scope(), "done", occurrence.Completed)
			concurrently(t, i, i+step, func(n int) error { return s.RecordAct(ctx, audit.Act{Operator: "ann", Action: fmt.Sprint(n)}) })
		}
		db.clock.Advance(time.Second)
	}
	looks := map[string]func(s store.Backend){
		"stuck":  func(s store.Backend) { require.NoError(t, errorOf(ops.List(ctx, s, ops.Filter{}))) },
		"oldest": func(s store.Backend) { listTwoPages(t, s, ops.Filter{State: occurrence.Completed}) },
		"newest": func(s store.Backend) { listTwoPages(t, s, ops.Filter{State: occurrence.Completed, Newest: true}) },
		"search": func(s store.Backend) { assert.Len(t, search(t, s, "order"), 1) },
		"prefix": func(s store.Backend) { assert.Len(t, search(t, s, id[:10]), 1) },
		"story":  func(s store.Backend) { assert.Equal(t, "caused 0", story(t, s, long).Items[1].Title) },
		"acts": func(s store.Backend) {
			page, err := s.ListActs(ctx, audit.ListActs{Newest: true, Limit: pageOfOps})
			require.NoError(t, errors.Join(err, errorOf(s.ListActs(ctx, audit.ListActs{Newest: true, Limit: pageOfOps, After: page.Next}))))
		},
	}
	before := map[string]readCost{}
	add(0, 5*step)
	for name, look := range looks {
		before[name] = db.costOf(func() { look(wrapper{store.Wrap(db.newProcess())}) })
	}
	add(5*step, 10*step)
	for name, look := range looks {
		after := db.costOf(func() { look(wrapper{store.Wrap(db.newProcess())}) })
		t.Logf("%s: %+v, then %+v", name, before[name], after)
		limit := before[name]
		if name == "acts" { // the keys of one instant are random, so a second page can take more tries
			limit = readCost{statements: 16, rows: 40 * pageOfOps}
		}
		assert.LessOrEqual(t, after.statements, limit.statements, name)
		assert.LessOrEqual(t, after.rows, limit.rows, name)
	}
}

func TestPageOfTriggersCountsOnlyItsQueues(t *testing.T) {
	db := openMetered(t, "memory")
	const tenants = 100
	addTenants(t, db, 0, tenants)
	rowsOf := func(limit int) int64 {
		return db.costOf(func() {
			require.NoError(t, errorOf(ops.List(t.Context(), db.newProcess(), ops.Filter{Kind: "trigger", Limit: limit})))
		}).rows
	}
	assert.Less(t, 3*rowsOf(3), rowsOf(3*tenants))
}

// Each tenant has something of every kind. A job of the application has a receipt in each.
func TestListsAndStoriesShareTheirReadsAmongTenants(t *testing.T) {
	onMemoryAndMongo(t, func(t *testing.T, db *meteredDB) {
		ctx := t.Context()
		s := db.newProcess()
		application := countersign.Application(shop.EventStore)
		registerTriggers(t, s, "all", "bad")
		require.NoError(t, record(ctx, s, application, jobsOf("all", 0, 1)...))
		claimed, err := s.ClaimOccurrences(ctx, occurrence.ClaimOccurrences{Scope: application, Triggers: []string{"all"}, Worker: "w"})
		require.NoError(t, err)
		add := func(first, end int) {
			addTenants(t, db, first, end)
			concurrently(t, first, end, func(i int) error { return addTrouble(ctx, s, tenant(i), claimed[0]) })
			settleAll(t, s, countersign.Scope{EventStore: shop.EventStore}, "bad", occurrence.Quarantined)
		}
		looks := map[string]func(s engine.Store, tenants int){
			"search": func(s engine.Store, tenants int) { assert.Len(t, search(t, wrapper{store.Wrap(s)}, "0"), 5*tenants+1) },
			"story": func(s engine.Store, tenants int) {
				told := story(t, wrapper{store.Wrap(s)}, countersign.NewSubject(countersign.JobSubject, claimed[0].ID))
				assert.Len(t, slices.DeleteFunc(told.Entries, func(e ops.Entry) bool { return e.What != "receipt" }), tenants)
			},
		}
		for _, f := range []ops.Filter{
			{Kind: "job"}, {State: occurrence.Waiting, Name: "later"}, {State: occurrence.Completed, Newest: true},
			{Kind: "partition"}, {Kind: "schedule"}, {Kind: "trigger", Name: "due"}, {Kind: "delivery", State: "refused"},
		} {
			f.Limit = 1_000
			looks[fmt.Sprint(f.Kind, f.State)] = func(s engine.Store, tenants int) {
				page, err := ops.List(ctx, wrapper{store.Wrap(s)}, f)
				require.NoError(t, err)
				assert.Len(t, page.Items, tenants, "%+v", f)
			}
		}
		requireFewMoreStatements(t, db, add, looks)
	})
}

// addTrouble gives a tenant a job that will fail, a schedule, a failing partition, a refused delivery and a receipt of a job.
func addTrouble(ctx context.Context, s engine.Store, ns countersign.Namespace, job occurrence.Claimed) error {
	key := eventlog.ObserverKey{Sequence: eventlog.Log(ns), Name: "o"}
	observer, err := s.ClaimObserver(ctx, eventlog.ClaimObserver{Key: key, Holder: "h"})
	return errors.Join(err,
		errorOf(s.SaveObserver(ctx, eventlog.SaveObserver{Key: key, Fence: observer.Fence, Partitions: []eventlog.PartitionProgress{{Source: "0", Failed: true, Error: "no"}}})),
		record(ctx, s, ns.Scope(), jobsOf("bad", 0, 1)...),
		s.SetSchedule(ctx, occurrence.SetSchedule{Scope: ns.Scope(), Schedule: occurrence.Schedule{ID: "s", Trigger: "due", Cron: "@daily", Payload: []byte("1")}}),
		errorOf(s.AdmitDelivery(ctx, ack.AdmitDelivery{Key: "gate:" + ns.Name, Delivery: "d", Owner: "w", Malformed: "no", Terms: ack.Terms{Effect: ack.Reproducible, Lease: time.Minute}})),
		errorOf(s.RecordEffect(ctx, receipt.RecordEffect{Effect: job.Effect(ns, "e")})),
	)
}
