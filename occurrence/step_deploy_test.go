package occurrence_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// stepOf returns a handler that asks for the step "a" as a T, whatever becomes of it, and then fails or not.
func stepOf[T any](s *stepTest, result T, outcome error) occurrence.Handler {
	return func(ctx context.Context, job occurrence.Claimed) error {
		_, _ = occurrence.Step(ctx, s.db, job, "a", returning(result))
		return outcome
	}
}

func TestJobIsHeldUntilItsResultFitsAgain(t *testing.T) {
	type payment struct{ ID string }
	type renamed struct{ ChargeID string }
	for name, deploy := range map[string]func(s *stepTest) occurrence.Handler{
		"another type":   func(s *stepTest) occurrence.Handler { return stepOf(s, 1, nil) },
		"no known field": func(s *stepTest) occurrence.Handler { return stepOf(s, &renamed{}, nil) },
		"with Never":     func(s *stepTest) occurrence.Handler { return stepOf(s, 1, occurrence.Never(errStepFail)) },
	} {
		t.Run(name, func(t *testing.T) {
			s := newStepTest(t)
			s.attempt(stepOf(s, payment{"ch_1"}, errStepFail))
			for range 2 * occurrence.DefaultAttemptLimit {
				o := s.attempt(deploy(s))
				require.Equal(t, occurrence.Waiting, o.State)
				require.Equal(t, 1, o.Attempt)
				require.Contains(t, o.LastError, "held until you deploy")
			}
			overview, err := ops.ReadOverview(t.Context(), s.db)
			require.NoError(t, err)
			place := overview.Places[0]
			assert.Equal(t, []int{1, 1, 0, 0}, []int{place.Stuck, place.Held, place.Waiting, place.Later})
			for _, filter := range []ops.Filter{{}, {State: "held"}} {
				page, err := ops.List(t.Context(), s.db, filter)
				require.NoError(t, err)
				require.Len(t, page.Items, 1)
				assert.Equal(t, "held", page.Items[0].State)
			}
			assert.Equal(t, occurrence.Completed, s.attempt(stepOf(s, payment{}, nil)).State)
		})
	}
}

func TestHeldJobIsTriedAtGrowingIntervals(t *testing.T) {
	s := newStepTest(t)
	s.attempt(stepOf(s, "text", errStepFail))
	o := s.attempt(stepOf(s, 1, nil))
	w := occurrence.NewWorker(s.db, countersign.DefaultScope(), quietWorker)
	w.Handle(flowJob.Trigger(), stepOf(s, 1, nil))
	var seconds []int
	for range 12 {
		last := o.DueAt
		s.database.Set(last)
		countersigntest.Work(t, w)
		o = s.read()
		seconds = append(seconds, int(o.DueAt.Sub(last).Seconds()))
	}
	assert.Equal(t, []int{1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 600, 600}, seconds)
}

func TestHeldJobsAreFoundAmongDelayedOnes(t *testing.T) {
	s := newStepTest(t)
	const held = 5
	for i := range 40 + held - 1 {
		var delay time.Duration
		if i >= held-1 {
			delay = 2*time.Hour + time.Duration(i)*time.Millisecond // just before the held ones are due
		}
		_, err := flowJob.Record(t.Context(), s.db, 1, &occurrence.RecordOptions{Delay: delay})
		require.NoError(t, err)
	}
	s.attempt(stepOf(s, "text", errStepFail))
	s.attempt(stepOf(s, 1, nil))
	listed := map[countersign.Subject]bool{}
	for filter := (ops.Filter{Limit: 2}); ; {
		page, err := ops.List(t.Context(), s.db, filter)
		require.NoError(t, err)
		for _, item := range page.Items {
			listed[item.Subject] = true
		}
		if page.Next == "" {
			break
		}
		filter.After = page.Next
	}
	assert.Len(t, listed, held)
	status, err := ops.Status(t.Context(), s.db)
	require.NoError(t, err)
	assert.Equal(t, held, status[0].Stuck)
}

func TestCompensationIsHeldIfItCannotReadAResult(t *testing.T) {
	s := newStepTest(t)
	knowsText := false
	w := occurrence.NewWorker(s.db, countersign.DefaultScope(), quietWorker)
	flowJob.Handle(w, func(ctx context.Context, _ int, job occurrence.Claimed) error {
		return stepOf(s, "text", occurrence.Never(errStepFail))(ctx, job)
	})
	flowJob.OnGiveUp(w, func(_ context.Context, _ int, _ occurrence.Claimed, failed occurrence.Occurrence) error {
		_, _, _ = occurrence.StepResult[int](failed, "a")
		if knowsText {
			_, _, _ = occurrence.StepResult[string](failed, "a")
		}
		return nil
	})
	handled := countersigntest.Work(t, w)
	require.Len(t, handled.Postponed, 1)
	assert.NotZero(t, handled.Postponed[0].HeldSince)
	knowsText = true
	s.database.Advance(time.Hour)
	assert.Len(t, countersigntest.Work(t, w).Done, 1)
}

func TestNamesThatAlwaysChangeAreNoProgress(t *testing.T) {
	s := newStepTest(t)
	var o occurrence.Occurrence
	for range 31 {
		require.Zero(t, o.HeldSince)
		o = s.attempt(func(ctx context.Context, job occurrence.Claimed) error {
			_, err := occurrence.Step(ctx, s.db, job, s.database.Now().String(), returning(1))
			return errors.Join(err, errStepFail)
		})
	}
	assert.NotZero(t, o.HeldSince)
	assert.Contains(t, o.LastError, "new names")
}

func TestCompensationKeepsItsPlaceThroughDeployments(t *testing.T) {
	s := newStepTest(t)
	var log []string
	job := occurrence.Define[int](flowJob.Trigger(), occurrence.JobOptions{RateLimit: occurrence.RateLimit{Count: 1, Period: time.Minute}})
	deploy := func(undoes bool) occurrence.Handled {
		s.database.Advance(time.Hour)
		w := occurrence.NewWorker(s.database.Open(), countersign.DefaultScope(), quietWorker)
		job.Handle(w, func(_ context.Context, n int, _ occurrence.Claimed) error {
			log = append(log, fmt.Sprint("do ", n))
			return occurrence.Never(errStepFail)
		})
		if undoes {
			job.OnGiveUp(w, func(_ context.Context, n int, _ occurrence.Claimed, _ occurrence.Occurrence) error {
				log = append(log, fmt.Sprint("undo ", n))
				return nil
			})
		}
		return countersigntest.Work(t, w)
	}
	deploy(false)
	for _, n := range []int{2, 3} {
		_, err := job.Record(t.Context(), s.db, n, &occurrence.RecordOptions{OrderKey: "customer"})
		require.NoError(t, err)
	}
	deploy(true)
	left := deploy(true).Left
	require.Len(t, left, 2)
	assert.NotZero(t, left[1].NextAt, "the compensation waits for the rate limit")
	deploy(false)
	pause := occurrence.ConfigureTrigger{Trigger: job.Trigger(), Pause: true, Operator: "ann"}
	require.NoError(t, occurrence.Configure(t.Context(), s.db, pause))
	deploy(true)
	assert.Equal(t, []string{"do 1", "undo 1", "do 2"}, log)
}

func TestOwnBackoffBeginsAgainAfterANewResult(t *testing.T) {
	s := newStepTest(t)
	var asked []int
	job := occurrence.Define[int](flowJob.Trigger(), occurrence.JobOptions{Backoff: func(attempt int) time.Duration {
		asked = append(asked, attempt)
		return time.Minute
	}})
	w := occurrence.NewWorker(s.db, countersign.DefaultScope(), quietWorker)
	job.Handle(w, func(ctx context.Context, _ int, job occurrence.Claimed) error {
		if job.Attempt < 3 {
			return errStepFail
		}
		return stepOf(s, 1, errStepFail)(ctx, job)
	})
	for range 5 {
		countersigntest.Work(t, w)
		s.database.Advance(time.Minute)
	}
	assert.Equal(t, []int{1, 2, 1, 2, 3}, asked)
	assert.Equal(t, 5, s.read().Attempt)
}

func TestRenamedFieldOfAPayload(t *testing.T) {
	type before struct{ ID, Cents int }
	type after struct{ ID, AmountCents int }
	type optional struct {
		ID          int
		AmountCents *int
	}
	for _, c := range []struct{ isOptional, isStrict, isHeld bool }{
		{isHeld: true},
		{isStrict: true, isHeld: true},
		{isOptional: true},
		{isOptional: true, isStrict: true, isHeld: true},
	} {
		database := countersigntest.Memory(t)
		db := database.Open()
		for i := range 3 {
			_, err := occurrence.Define[before]("pay", occurrence.JobOptions{}).Record(t.Context(), db, before{i, 900}, nil)
			require.NoError(t, err)
		}
		var log bytes.Buffer
		hideErrors := func(next occurrence.Handler) occurrence.Handler {
			return func(ctx context.Context, job occurrence.Claimed) error {
				if next(ctx, job) != nil {
					return errStepFail
				}
				return nil
			}
		}
		w := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{
			Logger: slog.New(slog.NewTextHandler(&log, nil)), Middleware: []func(occurrence.Handler) occurrence.Handler{hideErrors},
		})
		options := occurrence.JobOptions{StrictPayload: c.isStrict, Attempts: 1}
		if c.isOptional {
			occurrence.Define[optional]("pay", options).Handle(w, func(context.Context, optional, occurrence.Claimed) error { return nil })
		} else {
			occurrence.Define[after]("pay", options).Handle(w, func(context.Context, after, occurrence.Claimed) error { return nil })
		}
		handled := countersigntest.Work(t, w)
		assert.Contains(t, log.String(), `\"Cents\", which the type lacks, and lacks \"AmountCents\"`)
		assert.NotContains(t, log.String(), "900\\")
		if !c.isHeld {
			assert.Len(t, handled.Done, 3)
			assert.Equal(t, 1, strings.Count(log.String(), "seems renamed"))
			continue
		}
		assert.Len(t, handled.Postponed, 3)
		database.Advance(time.Hour)
		w = occurrence.NewWorker(db, countersign.DefaultScope(), quietWorker)
		occurrence.Define[before]("pay", options).Handle(w, func(_ context.Context, p before, _ occurrence.Claimed) error {
			if p.Cents != 900 {
				return errors.New("the amount was lost")
			}
			return nil
		})
		assert.Len(t, countersigntest.Work(t, w).Done, 3)
	}
}

func TestJobBehindACompensationIsNotLate(t *testing.T) {
	s := newStepTest(t)
	_, err := flowJob.Record(t.Context(), s.db, 2, &occurrence.RecordOptions{OrderKey: "customer"})
	require.NoError(t, err)
	w := occurrence.NewWorker(s.db, countersign.DefaultScope(), quietWorker)
	flowJob.Handle(w, func(context.Context, int, occurrence.Claimed) error { return occurrence.Never(errStepFail) })
	flowJob.OnGiveUp(w, func(context.Context, int, occurrence.Claimed, occurrence.Occurrence) error {
		return occurrence.NotYet(2*time.Hour, errStepFail)
	})
	assert.Len(t, countersigntest.Work(t, w).Failed, 1)
	s.database.Advance(time.Hour)
	triggers, err := s.db.ReadQueue(t.Context(), countersign.DefaultScope())
	require.NoError(t, err)
	assert.Equal(t, 1, triggers[0].Counts[occurrence.Waiting])
	assert.Zero(t, triggers[0].WaitingSince)
}
