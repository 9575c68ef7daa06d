package occurrence_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestOnlyFailuresAreReportedAndLoggedAsSuch(t *testing.T) {
	cause := errors.New("the cause")
	limit := occurrence.NewLimit("provider", occurrence.LimitOptions{Concurrency: 1})
	job := occurrence.Define[string]("job", occurrence.JobOptions{Limits: []*occurrence.Limit{limit}})
	for name, c := range map[string]struct {
		result    error
		want      occurrence.State
		isFailure bool
	}{
		"Discard(nil)": {occurrence.Discard(nil), occurrence.Completed, false},
		"Discard":      {fmt.Errorf("wrapped: %w", occurrence.Discard(cause)), occurrence.Cancelled, false},
		"NotYet":       {occurrence.NotYet(time.Minute, cause), occurrence.Waiting, false},
		"Snooze":       {fmt.Errorf("wrapped: %w", occurrence.Snooze(time.Minute)), occurrence.Waiting, false},
		"Throttled":    {limit.Throttled(time.Minute, cause), occurrence.Waiting, false},
		"error":        {cause, occurrence.Waiting, true},
		"Never":        {occurrence.Never(cause), occurrence.Quarantined, true},
	} {
		t.Run(name, func(t *testing.T) {
			db := countersigntest.Memory(t).Open()
			var log bytes.Buffer
			var reported []bool
			report := func(next occurrence.Handler) occurrence.Handler {
				return func(ctx context.Context, job occurrence.Claimed) error {
					err := next(ctx, job)
					reported = append(reported, occurrence.IsFailure(err))
					return err
				}
			}
			w := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{
				Middleware: []func(occurrence.Handler) occurrence.Handler{report},
				Logger:     slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelWarn})),
			})
			job.Handle(w, func(context.Context, string, occurrence.Claimed) error { return c.result })
			_, err := job.Record(t.Context(), db, "", nil)
			require.NoError(t, err)
			countersigntest.Work(t, w)
			assert.Equal(t, c.want, countersigntest.Jobs[string](t, db, "job", 1)[0].State)
			assert.Equal(t, []bool{c.isFailure}, reported)
			if name == "Throttled" { // its one line is about the limit
				line, _ := log.ReadString('\n')
				assert.Contains(t, line, "worker: a limit is throttled")
			}
			assert.Equal(t, c.isFailure, log.Len() > 0, log.String())
		})
	}
}

func TestDiscardRollsHandleTxBack(t *testing.T) {
	db := countersigntest.Memory(t).Open()
	job, next := occurrence.Define[string]("job", occurrence.JobOptions{}), occurrence.Define[string]("next", occurrence.JobOptions{})
	w := silentWorker(db)
	occurrence.HandleTx(job, w, db, func(ctx context.Context, tx *memory.Tx, _ string, _ occurrence.Claimed) error {
		_, err := next.Record(ctx, tx, "", nil)
		require.NoError(t, err)
		return occurrence.Discard(errors.New("the photo was deleted"))
	})
	_, err := job.Record(t.Context(), db, "", nil)
	require.NoError(t, err)
	failed := countersigntest.Work(t, w).Failed
	require.Len(t, failed, 1)
	assert.Equal(t, []any{occurrence.Cancelled, "the photo was deleted"}, []any{failed[0].State, failed[0].LastError})
	countersigntest.Jobs[string](t, db, "next", 0)
}

func TestSnoozesUseUpNoPostponements(t *testing.T) {
	test := countersigntest.Memory(t)
	db := test.Open()
	job := occurrence.Define[string]("poll", occurrence.JobOptions{Attempts: 1})
	w := silentWorker(db)
	result := occurrence.Snooze(time.Second)
	job.Handle(w, func(context.Context, string, occurrence.Claimed) error { return result })
	_, err := job.Record(t.Context(), db, "", nil)
	require.NoError(t, err)
	for range occurrence.MaxPostponements + 1 {
		require.Len(t, countersigntest.Work(t, w).Postponed, 1)
		test.Advance(time.Second)
	}
	result = occurrence.NotYet(time.Second, nil)
	require.Len(t, countersigntest.Work(t, w).Postponed, 1)
}

// withoutClosing is an adapter that can give jobs up, and can't close them.
type withoutClosing struct{ *memory.Store }

func (q withoutClosing) CompleteOccurrence(ctx context.Context, req occurrence.CompleteOccurrence) (occurrence.Settled, error) {
	if err := rules.CheckRequest(req, rules.GivingUp); err != nil {
		return occurrence.Settled{}, err
	}
	return q.Store.CompleteOccurrence(ctx, req)
}

func TestCompensationCompletesOnAQueueThatCannotCloseJobs(t *testing.T) {
	for _, completesItself := range []bool{false, true} {
		db := withoutClosing{countersigntest.Memory(t).Open()}
		job := occurrence.Define[string]("job", occurrence.JobOptions{Attempts: 1, CloseAfterGiveUp: true})
		w := silentWorker(db)
		job.Handle(w, func(context.Context, string, occurrence.Claimed) error { return errors.New("down") })
		job.OnGiveUp(w, func(ctx context.Context, _ string, claimed occurrence.Claimed, _ occurrence.Occurrence) error {
			if completesItself {
				return claimed.Complete(ctx, db)
			}
			return nil
		})
		_, err := job.Record(t.Context(), db, "", nil)
		require.NoError(t, err)
		assert.Len(t, countersigntest.Work(t, w).Done, 1, "completes itself: %v", completesItself)
		assert.Equal(t, occurrence.Quarantined, countersigntest.Jobs[string](t, db, "job", 1)[0].State)
	}
}
