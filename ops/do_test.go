package ops_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func decide(a ops.Action) ops.Decision { return ops.Decision{Action: a, Operator: "ann", Reason: "r"} }

// quarantined returns a store with a quarantined job in each of n tenants.
func quarantined(t *testing.T, n int) *memory.Store {
	t.Helper()
	db := newShop(t)
	for i := range n {
		record(t, db, tenant(i), occurrence.Record{Trigger: "a", IdempotencyID: fmt.Sprint(i)})
		end(t, db, tenant(i), occurrence.Quarantined)
		time.Sleep(time.Second)
	}
	return db
}

func countActs(t *testing.T, db audit.Store) int {
	t.Helper()
	page, err := db.ListActs(t.Context(), audit.ListActs{})
	require.NoError(t, err)
	return len(page.Acts)
}

func TestBulkRetryEndsAlthoughJobsFailAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := quarantined(t, 5)
		preview := listAll(t, db, ops.Filter{Name: "a"})
		var done []int
		outcome, err := ops.DoAll(t.Context(), db, decide(ops.Retry), append(preview, preview[0]), func(o ops.Outcome) {
			end(t, db, tenant(len(done)), occurrence.Quarantined)
			done = append(done, o.Done)
		})
		require.NoError(t, err)
		assert.Equal(t, ops.Outcome{Total: 5, Done: 5}, outcome)
		assert.Equal(t, []int{1, 2, 3, 4, 5}, done)

		outcome, err = ops.DoAll(t.Context(), db, decide(ops.Retry), preview, nil) // as if the form was sent twice
		require.NoError(t, err)
		assert.Equal(t, ops.Outcome{Total: 5, Changed: subjects(preview)}, outcome)
		assert.Equal(t, 5, countActs(t, db))
	})
}

func TestBulkActionLeavesAloneWhatHasChanged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := quarantined(t, 3)
		var preview []ops.Item
		for _, i := range listAll(t, db, ops.Filter{}) {
			preview = append(preview, ops.Item{Subject: i.Subject, Seen: i.Seen}) // as a form has them
		}
		retry := decide(ops.Retry)
		retry.Subject = preview[1].Subject
		_, err := ops.Do(t.Context(), db, retry)
		require.NoError(t, err)
		end(t, db, tenant(1), occurrence.Quarantined)

		retry.Seen = preview[1].Seen
		_, err = ops.Do(t.Context(), db, retry)
		require.ErrorAs(t, err, new(*ops.ChangedError))

		dryRun := decide(ops.Cancel)
		dryRun.DryRun = true
		for _, d := range []ops.Decision{dryRun, decide(ops.Cancel)} {
			outcome, err := ops.DoAll(t.Context(), db, d, preview, nil)
			require.NoError(t, err)
			assert.Equal(t, ops.Outcome{Total: 3, Done: 2, Changed: []countersign.Subject{preview[1].Subject}}, outcome)
		}
		assert.Equal(t, []countersign.Subject{preview[1].Subject}, subjects(listAll(t, db, ops.Filter{})))
	})
}

func TestBulkActionOnAllKinds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := stuck(t)
		preview := listAll(t, db, ops.Filter{})
		outcome, err := ops.DoAll(t.Context(), db, decide(ops.Retry), preview, nil)
		require.NoError(t, err)
		assert.Equal(t, 9, outcome.Done)
		assert.Equal(t, subjects(preview[9:]), subjects(outcome.Refused), "a delivery offers no retry")

		deliveries := listAll(t, db, ops.Filter{Kind: "delivery", State: "effect_indeterminate"})
		outcome, err = ops.DoAll(t.Context(), db, decide(ops.GiveUp), deliveries, nil)
		require.NoError(t, err)
		require.Len(t, outcome.Refused, 2, "a worker has them")
		assert.Contains(t, outcome.Refused[0].Error, "reserved")
		time.Sleep(time.Hour)
		outcome, err = ops.DoAll(t.Context(), db, decide(ops.GiveUp), deliveries, nil)
		require.NoError(t, err)
		assert.Equal(t, ops.Outcome{Total: 2, Done: 2}, outcome)

		triggers := listAll(t, db, ops.Filter{Kind: "trigger"})
		for _, want := range []ops.Outcome{{Total: 2, Done: 2}, {Total: 2, Changed: subjects(triggers)}} {
			outcome, err = ops.DoAll(t.Context(), db, decide(ops.Pause), triggers, nil)
			require.NoError(t, err)
			assert.Equal(t, want, outcome)
		}
	})
}

func TestBulkActionSaysHowFarItCame(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := quarantined(t, 3)
		preview := listAll(t, db, ops.Filter{})
		for _, d := range []ops.Decision{
			{Action: ops.Retry, Operator: "ann"}, {Action: ops.Retry, Reason: "r"}, decide("mend"), {Action: ops.Found, Operator: "ann", Reason: "r", Evidence: "e"},
		} {
			_, err := ops.DoAll(t.Context(), db, d, preview, nil)
			require.ErrorIs(t, err, countersign.ErrMalformed, "%+v", d)
		}
		ctx, cancel := context.WithCancel(t.Context())
		outcome, err := ops.DoAll(ctx, db, decide(ops.Retry), preview, func(ops.Outcome) { cancel() })
		require.ErrorIs(t, err, context.Canceled)
		assert.Equal(t, ops.Outcome{Total: 3, Done: 1}, outcome)
		outcome, err = ops.DoAll(t.Context(), db, decide(ops.Retry), preview, func(ops.Outcome) { require.NoError(t, db.Close()) })
		require.Error(t, err, "a store that is away has refused nothing")
		assert.Empty(t, outcome.Refused)
	})
}

func TestJobRunsNow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := newShop(t)
		d := decide(ops.Run)
		d.Subject = record(t, db, tenant(0), occurrence.Record{Trigger: "a", IdempotencyID: "1", NotBefore: time.Now().Add(time.Hour)})
		assert.Equal(t, []ops.Action{ops.Run, ops.Cancel}, show(t, db, d.Subject).Items[0].Actions)
		item, err := ops.Do(t.Context(), db, d)
		require.NoError(t, err)
		assert.Equal(t, []ops.Action{ops.Cancel}, item.Actions)
		end(t, db, tenant(0), occurrence.Completed)
		_, entries := outline(show(t, db, d.Subject))
		assert.Contains(t, entries, "run")
		_, err = ops.Do(t.Context(), db, d)
		assert.ErrorIs(t, err, countersign.ErrRefused)
	})
}

func TestJobThatWasGivenUpOffersNoRetry(t *testing.T) {
	db := memory.New()
	ctx := t.Context()
	checkout := occurrence.Define[int]("checkout", occurrence.JobOptions{})
	w := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{})
	checkout.Handle(w, func(context.Context, int, occurrence.Claimed) error { return occurrence.Never(errors.New("declined")) })
	undoErr := occurrence.Never(errors.New("away"))
	checkout.OnGiveUp(w, func(context.Context, int, occurrence.Claimed, occurrence.Occurrence) error { return undoErr })
	_, err := checkout.Record(ctx, db, 1, &occurrence.RecordOptions{ID: "42"})
	require.NoError(t, err)
	work := func() {
		for range 2 {
			_, err := w.RunDue(ctx)
			require.NoError(t, err)
		}
	}
	work()
	preview := listAll(t, db, ops.Filter{})
	require.Len(t, preview, 2)
	failed := listAll(t, db, ops.Filter{Name: "checkout"})[0]
	undo := listAll(t, db, ops.Filter{Name: "checkout:give-up"})[0]
	assert.Empty(t, failed.Actions)
	assert.Contains(t, failed.Note, "can't be retried, because "+string(undo.Subject))
	story := show(t, db, failed.Subject)
	assert.Equal(t, []ops.Item{failed, undo}, story.Items)
	assert.Equal(t, failed.Subject, undo.Cause)

	outcome, err := ops.DoAll(ctx, db, decide(ops.Retry), preview, nil)
	require.NoError(t, err)
	assert.Equal(t, 1, outcome.Done)
	require.Len(t, outcome.Refused, 1)
	assert.Equal(t, failed.Note, outcome.Refused[0].Error)
	undoErr = nil
	work()
	assert.Equal(t, []ops.Action{ops.Cancel}, show(t, db, failed.Subject).Items[0].Actions)
}
