package cost_test

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const chainLength = 15

// addIdleTenants gives each tenant a job of each of 10 kinds, all with the id "0".
func addIdleTenants(t *testing.T, s store.Backend, tenants int) {
	t.Helper()
	var records []occurrence.Record
	for n := range 10 {
		kind := fmt.Sprint("idle-", n)
		registerTriggers(t, s, kind)
		records = append(records, jobsOf(kind, 0, 1)...)
	}
	concurrently(t, 0, tenants, func(i int) error { return record(t.Context(), s, tenant(i).Scope(), records...) })
}

// runChain runs the job "order-1" and those that follow from it. The last one replaces an old job of a tenant, and takes its place.
func runChain(t *testing.T, db *meteredDB, s store.Backend) {
	t.Helper()
	link := occurrence.Define[int]("link", occurrence.JobOptions{})
	sync := occurrence.Define[int]("sync", occurrence.JobOptions{})
	replacing := occurrence.RecordOptions{UniqueKey: "stock", Replace: true, Scope: tenant(1).Scope()}
	require.NoError(t, errorOf(sync.Record(t.Context(), s, 0, &replacing)))
	db.clock.Advance(time.Hour)
	w := occurrence.NewWorker(s, countersign.DefaultScope(), occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)})
	link.Handle(w, func(ctx context.Context, n int, _ occurrence.Claimed) error {
		if n == chainLength {
			return errorOf(sync.Record(ctx, s, n, &replacing))
		}
		return errorOf(link.Record(ctx, s, n+1, &occurrence.RecordOptions{Delay: 2 * time.Second}))
	})
	require.NoError(t, errorOf(link.Record(t.Context(), s, 1, &occurrence.RecordOptions{ID: "order-1"})))
	for range chainLength {
		require.NoError(t, errorOf(w.RunDue(t.Context())))
		db.clock.Advance(2 * time.Second)
	}
}

func storyOf(t *testing.T, s store.Backend, text string, isBounded bool) ops.Story {
	t.Helper()
	found, err := ops.Locate(t.Context(), s, text, ops.LocateOptions{Bounded: isBounded})
	require.NoError(t, err)
	require.Len(t, found.Stories, 1)
	return found.Stories[0]
}

func TestBoundedSearchAmongManyTenantsStopsAndSaysSo(t *testing.T) {
	db := openMetered(t, "memory")
	s := db.newProcess()
	addIdleTenants(t, s, 600)
	runChain(t, db, s)
	isPlanWhole := func() bool {
		plan, err := ops.PlanErasure(t.Context(), s, ops.ErasureQuery{ID: "order-1", Bounded: true})
		require.NoError(t, err)
		if slices.ContainsFunc(plan.Records, func(r ops.ErasureRecord) bool { return r.Name == "sync" }) {
			return true
		}
		assert.Contains(t, plan.Records[0].Obstacle, "The search has stopped")
		return false
	}
	assert.Contains(t, storyOf(t, s, "order-1", true).Verdict.Text, "Not all records that belong to it were looked at.")
	assert.False(t, storyOf(t, s, "order-1", false).IsCut)
	assert.False(t, isPlanWhole())

	db.clock.Advance(time.Hour) // now the searches can share their reads
	story := storyOf(t, s, "order-1", true)
	assert.False(t, story.IsCut)
	assert.Regexp(t, `^The job sync .*waits for a worker`, story.Verdict.Text)
	assert.True(t, isPlanWhole())
}
