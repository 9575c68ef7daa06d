package occurrence_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func idsOf(all []occurrence.Occurrence) (ids []string) {
	for _, o := range all {
		ids = append(ids, o.IdempotencyID)
	}
	return ids
}

func TestRunDue(t *testing.T) {
	test := countersigntest.Memory(t)
	test.Set(time.Date(2030, 1, 1, 7, 0, 0, 0, time.UTC))
	db := test.Open()
	record := func(ctx context.Context, ids ...string) {
		require.NoError(t, db.InTx(ctx, func(ctx context.Context, tx *memory.Tx) error {
			for _, id := range ids {
				if err := tx.Record(ctx, "job", id, nil); err != nil {
					return err
				}
			}
			return nil
		}))
	}
	record(t.Context(), "fails", "never", "early", "records")
	require.NoError(t, db.SetSchedule(t.Context(), occurrence.SetSchedule{Scope: countersign.DefaultScope(), Schedule: occurrence.Schedule{ID: "daily", Trigger: "job", Cron: "0 8 * * *", TimeZone: "UTC", Payload: []byte("{}")}}))

	ctx, cancel := context.WithCancel(t.Context())
	w := occurrence.NewWorker(db, countersign.Scope{}, occurrence.WorkerOptions{})
	w.Handle("job", func(ctx context.Context, o occurrence.Claimed) error {
		switch o.IdempotencyID {
		case "fails":
			return errors.New("no paper")
		case "never":
			return occurrence.Never(errors.New("no address"))
		case "early":
			return occurrence.NotYet(2*time.Hour, nil)
		case "records":
			record(ctx, "follow-up")
		case "stopped":
			cancel()
			<-ctx.Done()
			return ctx.Err()
		}
		return nil
	})
	first, err := w.RunDue(t.Context())
	require.NoError(t, err)
	assert.Equal(t, []string{"records", "follow-up"}, idsOf(first.Done))
	assert.Equal(t, []string{"fails", "never"}, idsOf(first.Failed))
	assert.Equal(t, []occurrence.State{occurrence.Waiting, occurrence.Quarantined}, []occurrence.State{first.Failed[0].State, first.Failed[1].State})
	assert.Equal(t, []string{"early"}, idsOf(first.Postponed))

	test.Advance(time.Hour)
	second, err := w.RunDue(t.Context())
	require.NoError(t, err)
	assert.Equal(t, []string{"schedule/daily/2030-01-01T08:00:00Z"}, idsOf(second.Done))
	assert.Equal(t, 2, second.Failed[0].Attempt)

	// The attempt that is under way when ctx ends does not count.
	record(t.Context(), "stopped")
	_, err = w.RunDue(ctx)
	require.ErrorIs(t, err, context.Canceled)
	assert.Zero(t, countersigntest.Jobs[any](t, db, "job", 7)[6].Attempt)

	_, err = occurrence.NewWorker(db, countersign.Scope{}, occurrence.WorkerOptions{}).RunDue(t.Context())
	assert.ErrorIs(t, err, countersign.ErrMalformed, "it has no handlers")
	_, err = (*occurrence.Worker)(nil).RunDue(t.Context())
	assert.ErrorIs(t, err, countersign.ErrMalformed)
}

var text = occurrence.Define[int]("text", occurrence.JobOptions{RateLimit: occurrence.RateLimit{Count: 2, Period: time.Minute}})

func textWorker(db *memory.Store, scope countersign.Scope, wait time.Duration) *occurrence.Worker {
	w := occurrence.NewWorker(db, scope, occurrence.WorkerOptions{RateLimitWait: wait})
	text.Handle(w, func(context.Context, int, occurrence.Claimed) error { return nil })
	return w
}

func recordTexts(t *testing.T, db *memory.Store, count int, o occurrence.RecordOptions) {
	for n := range count {
		_, err := text.Record(t.Context(), db, n, &o)
		require.NoError(t, err)
	}
}

func TestRunDueReportsWhatIsLeft(t *testing.T) {
	for _, tenants := range []int{3, 40} { // with and without the wake index
		test := countersigntest.Memory(t)
		test.Set(time.Date(2030, 1, 1, 7, 0, 0, 0, time.UTC))
		db := test.Open()
		tenant := func(n int) countersign.Scope { return countersign.Scope{EventStore: "shop", Namespace: fmt.Sprint(n)} }
		for n := range tenants {
			recordTexts(t, db, 1, occurrence.RecordOptions{Scope: tenant(n)})
			recordTexts(t, db, 1, occurrence.RecordOptions{Scope: tenant(n), Delay: time.Hour})
		}
		recordTexts(t, db, 4, occurrence.RecordOptions{Scope: tenant(1)})
		require.NoError(t, occurrence.Configure(t.Context(), db, occurrence.ConfigureTrigger{Scope: tenant(2), Trigger: "text", Pause: true, Operator: "ann"}))
		_, err := Report.Record(t.Context(), db, ReportArgs{}, &occurrence.RecordOptions{Scope: tenant(0)}) // of another worker
		require.NoError(t, err)

		handled := countersigntest.Work(t, textWorker(db, countersign.Scope{EventStore: "shop"}, 0))
		assert.Len(t, handled.Done, tenants-1)
		assert.Equal(t, []occurrence.Backlog{
			{Scope: tenant(1), Trigger: "text", Jobs: 4, NextAt: test.Now().Add(30 * time.Second)},
			{Scope: tenant(2), Trigger: "text", Jobs: 1},
		}, handled.Left)
	}
}

func TestRunDueWaitsForARateLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		recordTexts(t, db, 10, occurrence.RecordOptions{})
		run := func(ctx context.Context, wait time.Duration) (occurrence.Handled, time.Duration, error) {
			began := time.Now()
			handled, err := textWorker(db, countersign.Scope{}, wait).RunDue(ctx)
			return handled, time.Since(began).Round(time.Second), err
		}
		handled, took, err := run(t.Context(), 100*time.Second)
		require.NoError(t, err)
		assert.Len(t, handled.Done, 4)
		assert.Equal(t, 90*time.Second, took, "it does not wait for a job that comes too late")
		require.Len(t, handled.Left, 1)
		assert.Equal(t, 6, handled.Left[0].Jobs)

		brief, cancel := context.WithTimeout(t.Context(), 40*time.Second)
		defer cancel()
		handled, _, err = run(brief, time.Hour)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		assert.Len(t, handled.Done, 1)

		handled, _, err = run(t.Context(), time.Hour)
		require.NoError(t, err)
		assert.Len(t, handled.Done, 5)
		assert.Nil(t, handled.Left)

		// The rate limit is not what holds this job back.
		recordTexts(t, db, 1, occurrence.RecordOptions{OrderKey: "ann", Delay: 24 * time.Hour})
		recordTexts(t, db, 1, occurrence.RecordOptions{OrderKey: "ann"})
		handled, took, err = run(t.Context(), time.Hour)
		require.NoError(t, err)
		assert.Len(t, handled.Left, 1)
		assert.LessOrEqual(t, took, 30*time.Second)

		_, _, err = run(t.Context(), -1)
		assert.ErrorIs(t, err, countersign.ErrMalformed)
	})
}

// The job and the rows of its handler commit together, in one transaction only.
func TestHandlerCompletesItsJob(t *testing.T) {
	db := countersigntest.Memory(t).Open()
	record := func(trigger string) error {
		return db.InTx(t.Context(), func(ctx context.Context, tx *memory.Tx) error { return tx.Record(ctx, trigger, "order-42", nil) })
	}
	require.NoError(t, record("charge"))
	w := occurrence.NewWorker(db, countersign.Scope{}, occurrence.WorkerOptions{})
	w.Handle("charge", func(ctx context.Context, job occurrence.Claimed) error {
		complete := func(next string) error {
			return db.InTx(ctx, func(ctx context.Context, tx *memory.Tx) error {
				return errors.Join(tx.Record(ctx, next, "order-42", nil), job.Complete(ctx, tx))
			})
		}
		assert.NoError(t, complete("ship"))
		_, lost := errors.AsType[*occurrence.LeaseLostError](complete("ship again"))
		assert.True(t, lost)
		return errors.New("comes too late")
	})
	assert.Len(t, countersigntest.Work(t, w).Done, 1)
	countersigntest.Jobs[any](t, db, "ship", 1)
	countersigntest.Jobs[any](t, db, "ship again", 0)
	assert.Error(t, occurrence.Claimed{}.Complete(t.Context(), nil))
}

func TestConfigure(t *testing.T) {
	db := countersigntest.Memory(t).Open()
	for range 2 { // the first call registers the trigger
		require.NoError(t, occurrence.Configure(t.Context(), db, occurrence.ConfigureTrigger{Trigger: "charge", LiveLeases: 50}))
	}
	queue, err := db.ReadQueue(t.Context(), countersign.DefaultScope())
	require.NoError(t, err)
	require.Len(t, queue, 1)
	assert.Equal(t, 50, queue[0].Settings.LiveLeases)

	err = occurrence.Configure(t.Context(), db, occurrence.ConfigureTrigger{Scope: countersign.Application("shop"), Trigger: "charge", LiveLeases: 50})
	_, unknown := errors.AsType[*occurrence.UnknownTriggerError](err)
	assert.True(t, unknown, "other queues have schemas of their own")
	assert.Error(t, occurrence.Configure(t.Context(), nil, occurrence.ConfigureTrigger{}))
	err = occurrence.Configure(t.Context(), db, occurrence.ConfigureTrigger{Trigger: "charge", LiveLeases: 1, Operator: "a\x00"})
	require.ErrorIs(t, err, countersign.ErrMalformed, "not every database can record this name")
}
