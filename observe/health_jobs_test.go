package observe_test

import (
	"context"
	"errors"
	"log/slog"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/internal/testing/harness/incident"
	"github.com/countersign/countersign/observe"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/relay"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func checkAge(t *testing.T, db observe.Store) (code int, body string) {
	t.Helper()
	return get(t, observe.New(db, observe.Options{}).Handler(observe.Limits{Age: 10 * time.Minute}))
}

// A worker runs every minute, so no job is ever overdue by its due time alone.
func TestHealthSaysWhyJobsAreLate(t *testing.T) {
	for cause, c := range map[string]struct {
		options occurrence.JobOptions
		result  error
		counts  string
	}{
		"it keeps failing": {
			occurrence.JobOptions{Attempts: 25, Backoff: func(int) time.Duration { return time.Minute }},
			errors.New(incident.Secret),
			`"failing":20,"waits":{"retrying":20}`,
		},
		"its job kind is at its rate limit": {
			occurrence.JobOptions{RateLimit: occurrence.RateLimit{Count: 1, Period: time.Minute}},
			nil,
			`"waits":{"rate_limited":8}`,
		},
	} {
		t.Run(cause, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				database := countersigntest.Memory(t)
				db := database.Open()
				job := occurrence.Define[int]("mail", c.options)
				worker := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)})
				job.Handle(worker, func(context.Context, int, occurrence.Claimed) error { return c.result })
				for i := range 20 {
					_, err := job.Record(t.Context(), db, i, nil)
					require.NoError(t, err)
				}
				for range 11 {
					countersigntest.Work(t, worker)
					code, body := checkAge(t, db)
					require.Equal(t, http.StatusOK, code, body)
					database.Advance(time.Minute)
				}
				countersigntest.Work(t, worker)
				code, body := checkAge(t, db)
				assert.Equal(t, http.StatusServiceUnavailable, code)
				assert.Contains(t, body, "the oldest job waits for 660 seconds, and the limit is 600: "+cause)
				assert.Contains(t, body, c.counts)
				assert.NotContains(t, body, incident.Secret)
			})
		})
	}
}

func TestHealthNamesEachCauseOfLateJobs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		database := countersigntest.Memory(t)
		db := database.Open()
		job := occurrence.Define[int]("mail", occurrence.JobOptions{Backoff: func(int) time.Duration { return time.Hour }})
		worker := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)})
		job.Handle(worker, func(context.Context, int, occurrence.Claimed) error { return errors.New("no such user") })
		_, err := job.Record(t.Context(), db, 1, nil)
		require.NoError(t, err)
		countersigntest.Work(t, worker)
		database.Advance(time.Minute)
		_, err = job.Record(t.Context(), db, 2, nil)
		require.NoError(t, err)
		database.Advance(11 * time.Minute)

		_, body := checkAge(t, db)
		assert.Contains(t, body, `["the oldest job waits for 720 seconds, and the limit is 600: it keeps failing; `+
			`another job waits for 660 seconds, and the limit is 600"]`)
	})
}

func TestJobForThePastIsLateOnlyFromItsRecording(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		database := countersigntest.Memory(t)
		db := database.Open()
		job := occurrence.Define[int]("import", occurrence.JobOptions{})
		_, err := job.Record(t.Context(), db, 1, &occurrence.RecordOptions{At: database.Now().Add(-10 * time.Hour)})
		require.NoError(t, err)
		code, body := checkAge(t, db)
		assert.Equal(t, http.StatusOK, code, body)

		database.Advance(11 * time.Minute)
		code, body = checkAge(t, db)
		assert.Equal(t, http.StatusServiceUnavailable, code)
		assert.Contains(t, body, `"the oldest job waits for 660 seconds, and the limit is 600"`)
	})
}

func TestHealthCountsOutboxMessagesAndNotKeys(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := countersigntest.Memory(t).Open()
		for range 5 {
			require.NoError(t, relay.Send(t.Context(), db, relay.Message{Kind: "stock", Key: "warehouse"}))
		}
		_, body := checkAge(t, db)
		assert.Contains(t, body, `"parked":0,"messages":5`)
	})
}

func TestOneCustomersOwnKeyDoesNotMakeJobsLate(t *testing.T) {
	for isPerKey, want := range map[bool]int{true: http.StatusOK, false: http.StatusServiceUnavailable} {
		test := countersigntest.Memory(t)
		db := test.Open()
		endpoint := occurrence.NewLimit("endpoint", occurrence.LimitOptions{Concurrency: 1, PerKey: isPerKey})
		hook := occurrence.Define[int]("hook", occurrence.JobOptions{Limits: []*occurrence.Limit{endpoint}})
		worker := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)})
		hook.Handle(worker, func(context.Context, int, occurrence.Claimed) error { return endpoint.Throttled(time.Hour, nil) })
		for n := range 2 {
			_, err := hook.Record(t.Context(), db, n, &occurrence.RecordOptions{LimitKey: "acme"})
			require.NoError(t, err)
		}
		_, err := worker.RunDue(t.Context())
		require.NoError(t, err)
		test.Advance(30 * time.Minute)

		code, body := checkAge(t, db)

		assert.Equal(t, want, code, body)
	}
}

func TestOverdueHandlerRaisesTheAlarmUntilItCompletesItsJob(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		database := countersigntest.Memory(t)
		db := database.Open()
		_, err := occurrence.Define[int]("mail", occurrence.JobOptions{}).Record(t.Context(), db, 1, nil)
		require.NoError(t, err)
		jobs, err := db.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{Worker: "python", Lease: occurrence.MaxLease})
		require.NoError(t, err)
		require.Len(t, jobs, 1)
		renewAfter := func(d time.Duration, isOverdue bool) (code int, body string) {
			database.Advance(d)
			renewal := occurrence.RenewLease{Lease: jobs[0].Lease, Length: occurrence.MaxLease, Overdue: isOverdue}
			_, err := db.RenewLease(t.Context(), renewal)
			require.NoError(t, err)
			return checkAge(t, db)
		}

		_, body := renewAfter(4*time.Minute, false)
		assert.Contains(t, body, `"running":1,"failing":0`)
		code, body := renewAfter(2*time.Minute, true)
		assert.Equal(t, http.StatusOK, code, "six minutes are within the limit")
		assert.Contains(t, body, `"running":1,"failing":1`)
		code, body = renewAfter(5*time.Minute, true)
		assert.Equal(t, http.StatusServiceUnavailable, code)
		assert.Contains(t, body, "the oldest job waits for 660 seconds")

		_, err = db.CompleteOccurrence(t.Context(), occurrence.CompleteOccurrence{Lease: jobs[0].Lease})
		require.NoError(t, err)
		code, body = checkAge(t, db)
		assert.Equal(t, http.StatusOK, code, body)
	})
}
