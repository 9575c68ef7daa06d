package ops_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// runJobsWith records jobs of a kind, and lets each have one attempt. A retry comes after an hour.
func runJobsWith(t *testing.T, db *memory.Store, kind string, ids []string, handle func(context.Context, occurrence.Claimed) error) {
	t.Helper()
	job := occurrence.Define[string](kind, occurrence.JobOptions{Backoff: func(int) time.Duration { return time.Hour }})
	w := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)})
	job.Handle(w, func(ctx context.Context, _ string, c occurrence.Claimed) error { return handle(ctx, c) })
	for _, id := range ids {
		_, err := job.Record(t.Context(), db, id, &occurrence.RecordOptions{ID: id})
		require.NoError(t, err)
	}
	_, err := w.RunDue(t.Context())
	require.NoError(t, err)
}

// breakJobs quarantines jobs with an error that ends in their id, and lets a minute pass.
func breakJobs(t *testing.T, db *memory.Store, why string, ids ...string) {
	t.Helper()
	runJobsWith(t, db, "invoice", ids, func(_ context.Context, c occurrence.Claimed) error {
		return occurrence.Never(errors.New(why + " " + c.IdempotencyID))
	})
	time.Sleep(time.Minute)
}

func numberedIDs(prefix string, n int) (ids []string) {
	for i := range n {
		ids = append(ids, fmt.Sprint(prefix, i))
	}
	return ids
}

func sizesOf(t *testing.T, db *memory.Store, f ops.Filter) (sizes []string, found ops.ErrorGroups) {
	t.Helper()
	found, err := ops.GroupErrors(t.Context(), db, f)
	require.NoError(t, err)
	for _, g := range found.Groups {
		sizes = append(sizes, fmt.Sprint(g.Count, " ", g.Pattern))
	}
	return sizes, found
}

func TestPatternListsExactlyItsGroup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		start := time.Now()
		breakJobs(t, db, "timeout for", "order-1", "order-2")
		breakJobs(t, db, "timeout for", "acme")
		breakJobs(t, db, "read timeout for", "order-3")

		sizes, found := sizesOf(t, db, ops.Filter{})
		require.Equal(t, []string{"3 «timeout for *»", "1 «read timeout for *»"}, sizes)
		assert.Equal(t, 4, found.Read)
		assert.False(t, found.IsCut)
		largest := found.Groups[0]
		assert.Equal(t, "invoice acme", largest.Example.Title)
		assert.WithinDuration(t, start, largest.First, time.Second)
		assert.WithinDuration(t, start.Add(time.Minute), largest.Last, time.Second)

		assert.Len(t, listAll(t, db, ops.Filter{Error: largest.Pattern, Limit: 1}), 3)
		assert.Len(t, listAll(t, db, ops.Filter{Error: "TIMEOUT for"}), 4)
		sizes, _ = sizesOf(t, db, ops.Filter{Error: "read"})
		assert.Equal(t, []string{"1 «read timeout for *»"}, sizes)
	})
}

func TestGroupingPrefersTheNewestAndSaysWhenItHasStopped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		breakJobs(t, db, "old", numberedIDs("a-", 8)...)
		breakJobs(t, db, "new", numberedIDs("b-", 4)...)

		sizes, found := sizesOf(t, db, ops.Filter{Limit: 5})
		assert.Equal(t, []string{"4 «new *»", "1 «old *»"}, sizes)
		assert.True(t, found.IsCut)
		_, found = sizesOf(t, db, ops.Filter{Limit: 12})
		assert.False(t, found.IsCut, "it has read all")
	})
}

func TestGroupingOfRetryingJobsPrefersThoseThatBeganToFailLast(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		fail := func(why string, n int) {
			runJobsWith(t, db, "mail", numberedIDs(why, n), func(context.Context, occurrence.Claimed) error { return errors.New(why) })
			time.Sleep(time.Minute)
		}
		fail("old", 8)
		between := time.Now().Add(-time.Second)
		fail("new", 4)

		sizes, found := sizesOf(t, db, ops.Filter{State: "retrying", Limit: 5})
		assert.Equal(t, []string{"4 «new»", "1 «old»"}, sizes)
		assert.True(t, found.IsCut)
		sizes, found = sizesOf(t, db, ops.Filter{State: "retrying", Limit: 8, Until: between})
		assert.Equal(t, []string{"8 «old»"}, sizes)
		assert.False(t, found.IsCut)
	})
}

func TestRemedyOfAGroupDoesNotDependOnItsExample(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		for _, id := range []string{"1", "2", "3"} {
			runJobsWith(t, db, "mail", []string{id}, func(context.Context, occurrence.Claimed) error { return errors.New("down") })
			time.Sleep(time.Minute)
		}
		retrying := ops.Filter{State: "retrying"}
		_, found := sizesOf(t, db, retrying)
		_, err := ops.DoAll(t.Context(), db, ops.Decision{Action: ops.Run, Operator: "ann", Reason: "a try"}, []ops.Item{found.Groups[0].Example}, nil)
		require.NoError(t, err)

		sizes, found := sizesOf(t, db, retrying)
		require.Equal(t, []string{"3 «down»"}, sizes)
		assert.NotContains(t, found.Groups[0].Example.Actions, ops.Run)
		assert.Equal(t, ops.Run, found.Groups[0].Remedy)
		assert.Equal(t, 2, found.Groups[0].RemedyCount)
	})
}

func TestPageOfARareErrorEndsEarlyAndItsCursorGoesOn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		breakJobs(t, db, "common", numberedIDs("a-", 30)...)
		breakJobs(t, db, "rare", "b-1")
		f := ops.Filter{Error: "rare", Limit: 1}

		page, err := ops.List(t.Context(), db, f)
		require.NoError(t, err)
		assert.Empty(t, page.Items)
		assert.NotEmpty(t, page.Next)
		assert.Len(t, listAll(t, db, f), 1)
	})
}

func TestListByErrorOfManyTenantsHasEachJobOnceInFullPages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		for _, name := range numberedIDs("tenant-", 300) {
			scope := countersign.Namespace{EventStore: countersign.DefaultScope().EventStore, Name: name}.Scope()
			_, err := occurrence.Define[int]("idle", occurrence.JobOptions{}).Record(t.Context(), db, 1, &occurrence.RecordOptions{Scope: scope})
			require.NoError(t, err)
		}
		breakJobs(t, db, "common", numberedIDs("a-", 30)...)
		breakJobs(t, db, "rare", numberedIDs("b-", 7)...)
		f := ops.Filter{Error: "rare", Limit: 3}

		page, err := ops.List(t.Context(), db, f)
		require.NoError(t, err)
		assert.Len(t, page.Items, 3)
		assert.Equal(t, listAll(t, db, ops.Filter{})[30:], listAll(t, db, f))
	})
}

func TestRetryingJobsAreListedBeforeABacklogIsSearched(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		j := newFailingJob(t, 4)
		j.attempt(errors.New("timeout"))
		backlog := occurrence.Define[int]("export", occurrence.JobOptions{})
		for n := range 2_100 {
			scope := countersign.Namespace{EventStore: j.place.Scope.EventStore, Name: fmt.Sprint("tenant-", n%1_000)}.Scope()
			_, err := backlog.Record(t.Context(), j.db, n, &occurrence.RecordOptions{Scope: scope})
			require.NoError(t, err)
		}
		page, err := ops.List(t.Context(), j.db, ops.Filter{State: "retrying"})
		require.NoError(t, err)
		require.Len(t, page.Items, 1)
		assert.Equal(t, j.subject(), page.Items[0].Subject)
		assert.NotEmpty(t, page.Next, "with so many tenants, a page ends before the backlog does")
	})
}

func TestUntilEndsTheTimeThatSinceBegins(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		start := time.Now()
		for _, id := range []string{"1", "2", "3"} {
			runJobsWith(t, db, "mail", []string{id}, func(context.Context, occurrence.Claimed) error { return errors.New("down") })
			breakJobs(t, db, "no", id)
		}
		for state, want := range map[occurrence.State]string{"quarantined": "invoice 2", "waiting": "mail 2", "retrying": "mail 2"} {
			items := listAll(t, db, ops.Filter{State: state, Since: start.Add(30 * time.Second), Until: start.Add(90 * time.Second)})
			require.Len(t, items, 1, state)
			assert.Equal(t, want, items[0].Title)
		}
		_, err := ops.List(t.Context(), db, ops.Filter{Since: start, Until: start.Add(-time.Second)})
		assert.ErrorIs(t, err, countersign.ErrMalformed)
	})
}
