package app_test

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/observe"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/retention"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestFurtherWorkerHasItsOwnSlotsAndStopTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := newStore(t)
		var log journal
		service := app.New(db, app.Options{Keep: app.Forever, Logger: log.logger()})
		mail.Handle(service.Worker, ignoreMail)
		encode := occurrence.Define[int]("encode", occurrence.JobOptions{})
		var begun atomic.Int32
		encode.Handle(service.NewWorker(occurrence.WorkerOptions{Concurrency: 2, StopTimeout: time.Hour}), func(ctx context.Context, _ int, _ occurrence.Claimed) error {
			begun.Add(1)
			time.Sleep(4 * time.Minute)
			return ctx.Err()
		})
		_, err := encode.RecordAll(t.Context(), db, []int{1, 2, 3}, nil)
		require.NoError(t, err)
		stop := start(t, service)
		time.Sleep(time.Minute)
		_, err = mail.Record(t.Context(), db, "", nil)
		require.NoError(t, err)
		time.Sleep(time.Second)
		assert.Equal(t, occurrence.Completed, countersigntest.Jobs[string](t, db, "mail", 1)[0].State)

		require.NoError(t, stop())
		assert.EqualValues(t, 2, begun.Load())
		for i, job := range countersigntest.Jobs[int](t, db, "encode", 3) {
			assert.Equal(t, i < 2, job.State == occurrence.Completed, "job %d", i)
		}
		assert.Empty(t, log.warnings())
	})
}

func TestMistakesWithFurtherWorkersAreTheErrorOfRun(t *testing.T) {
	for want, mistake := range map[string]func(*app.Service){
		"two workers": func(s *app.Service) { mail.Handle(s.NewWorker(occurrence.WorkerOptions{}), ignoreMail) },
		"StopTimeout": func(s *app.Service) { s.NewWorker(occurrence.WorkerOptions{StopTimeout: 10}) },
		"after Run": func(s *app.Service) {
			late := s.NewWorker(occurrence.WorkerOptions{})
			s.Add(func(context.Context) error {
				synctest.Wait()
				occurrence.Define[string]("late", occurrence.JobOptions{}).Handle(late, ignoreMail)
				return nil
			})
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			service := app.New(newStore(t), app.Options{Keep: app.Forever})
			mail.Handle(service.Worker, ignoreMail)
			mistake(service)
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			err := service.Run(ctx)
			require.ErrorIs(t, err, countersign.ErrMalformed, want)
			require.ErrorContains(t, err, want)
		})
	}
}

func TestRoutineEndingsRaiseNoAlert(t *testing.T) {
	for name, c := range map[string]struct {
		result error
		closes bool
		want   int
	}{
		"discarded":   {occurrence.Discard(errors.New("deleted")), false, http.StatusOK},
		"closed":      {occurrence.Never(errors.New("invalid")), true, http.StatusOK},
		"quarantined": {occurrence.Never(errors.New("invalid")), false, http.StatusServiceUnavailable},
	} {
		db := newStore(t)
		service := app.New(db, app.Options{Logger: new(journal).logger()})
		job := occurrence.Define[string]("job", occurrence.JobOptions{CloseAfterGiveUp: c.closes})
		job.Handle(service.Worker, func(context.Context, string, occurrence.Claimed) error { return c.result })
		job.OnGiveUp(service.Worker, func(context.Context, string, occurrence.Claimed, occurrence.Occurrence) error { return nil })
		_, err := job.Record(t.Context(), db, "", nil)
		require.NoError(t, err)
		countersigntest.Work(t, service.Worker)
		response := httptest.NewRecorder()
		service.Alerts(observe.Limits{}).ServeHTTP(response, httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/", nil))
		assert.Equal(t, c.want, response.Code, name)
	}
}

func TestTickLosesItsIDWithItsJobUnlessJobIDsIsSet(t *testing.T) {
	for name, c := range map[string]struct {
		options app.Options
		left    int
	}{
		"Keep":           {app.Options{Keep: 10 * time.Minute}, 0},
		"JobIDs":         {app.Options{Keep: 10 * time.Minute, Retention: retention.Policy{JobIDs: 48 * time.Hour}}, 1},
		"JobIDs Forever": {app.Options{Keep: 10 * time.Minute, Retention: retention.Policy{JobIDs: app.Forever}}, 1},
		"both Forever":   {app.Options{Keep: app.Forever, Retention: retention.Policy{JobIDs: app.Forever}}, 1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				db := newStore(t)
				service := app.New(db, c.options)
				ticks := 0
				mail.Handle(service.Worker, func(context.Context, string, occurrence.Claimed) error { ticks++; return nil })
				require.NoError(t, mail.Schedule(t.Context(), db, "1 0 * * *", "")) // the bubble begins at midnight
				stop := start(t, service)
				time.Sleep(30 * time.Minute)
				require.NoError(t, stop())
				assert.Equal(t, 1, ticks)
				page, err := db.ListOccurrences(t.Context(), occurrence.ListOccurrences{})
				require.NoError(t, err)
				assert.Len(t, page.Occurrences, c.left)
			})
		})
	}
}
