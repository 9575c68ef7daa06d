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
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var (
	orderJob        = occurrence.Define[int]("order", occurrence.JobOptions{})
	errHandlerFails = errors.New("the handler fails")
	quietWorker     = occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)}
)

// A deployTest has one job in a database whose clock it moves.
type deployTest struct {
	*testing.T
	database *countersigntest.Database[*memory.Store]
	db       *memory.Store
	id       string
}

func newDeployTest(t *testing.T) *deployTest {
	s := &deployTest{T: t, database: countersigntest.Memory(t)}
	s.db = s.database.Open()
	recorded, err := orderJob.Record(t.Context(), s.db, 1, &occurrence.RecordOptions{ID: "order", OrderKey: "customer"})
	require.NoError(t, err)
	s.id = recorded.ID
	return s
}

func (s *deployTest) read() occurrence.Occurrence {
	o, err := s.db.ReadOccurrence(s.Context(), occurrence.ReadOccurrence{Scope: countersign.DefaultScope(), ID: s.id})
	require.NoError(s, err)
	return o
}

// A bill is the payload of billJob. A deployment renames its amount.
type (
	bill        struct{ ID, Cents int }
	renamedBill struct{ ID, AmountCents int }
)

var billJob = occurrence.Define[bill]("bill", occurrence.JobOptions{})

// newBillTest has a bill in place of the job.
func newBillTest(t *testing.T) *deployTest {
	s := &deployTest{T: t, database: countersigntest.Memory(t)}
	s.db = s.database.Open()
	recorded, err := billJob.Record(t.Context(), s.db, bill{1, 900}, nil)
	require.NoError(t, err)
	s.id = recorded.ID
	return s
}

// workWith runs the bills that are due with code that reads them as a T, and returns the first one.
func workWith[T any](s *deployTest) occurrence.Occurrence {
	s.Helper()
	w := occurrence.NewWorker(s.db, countersign.DefaultScope(), quietWorker)
	occurrence.Define[T](billJob.Trigger(), occurrence.JobOptions{}).Handle(w, func(context.Context, T, occurrence.Claimed) error {
		return nil
	})
	countersigntest.Work(s.T, w)
	return s.read()
}

func TestJobIsHeldUntilItsPayloadFitsAgain(t *testing.T) {
	s := newBillTest(t)
	for range 2 * occurrence.DefaultAttemptLimit {
		o := workWith[renamedBill](s)
		require.Equal(t, occurrence.Waiting, o.State)
		require.Zero(t, o.Attempt)
		require.Contains(t, o.LastError, "held until you deploy")
		s.database.Advance(time.Hour)
	}
	workWith[renamedBill](s)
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
	s.database.Advance(time.Hour)
	assert.Equal(t, occurrence.Completed, workWith[bill](s).State)
}

func TestHeldJobIsTriedAtGrowingIntervals(t *testing.T) {
	s := newBillTest(t)
	o := workWith[renamedBill](s)
	var seconds []int
	for range 12 {
		last := o.DueAt
		s.database.Set(last)
		o = workWith[renamedBill](s)
		seconds = append(seconds, int(o.DueAt.Sub(last).Seconds()))
	}
	assert.Equal(t, []int{1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 600, 600}, seconds)
}

func TestHeldJobsAreFoundAmongDelayedOnes(t *testing.T) {
	s := newBillTest(t)
	const held = 5
	for i := range 40 + held - 1 {
		var delay time.Duration
		if i >= held-1 {
			delay = time.Duration(i) * time.Millisecond // just before the held ones are due
		}
		_, err := billJob.Record(t.Context(), s.db, bill{i, 900}, &occurrence.RecordOptions{Delay: delay})
		require.NoError(t, err)
	}
	workWith[renamedBill](s)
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

func TestCompensationKeepsItsPlaceThroughDeployments(t *testing.T) {
	s := newDeployTest(t)
	var log []string
	job := occurrence.Define[int](orderJob.Trigger(), occurrence.JobOptions{RateLimit: occurrence.RateLimit{Count: 1, Period: time.Minute}})
	deploy := func(undoes bool) occurrence.Handled {
		s.database.Advance(time.Hour)
		w := occurrence.NewWorker(s.database.Open(), countersign.DefaultScope(), quietWorker)
		job.Handle(w, func(_ context.Context, n int, _ occurrence.Claimed) error {
			log = append(log, fmt.Sprint("do ", n))
			return occurrence.Never(errHandlerFails)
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

func TestRenamedFieldOfAPayload(t *testing.T) {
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
			_, err := occurrence.Define[bill]("pay", occurrence.JobOptions{}).Record(t.Context(), db, bill{i, 900}, nil)
			require.NoError(t, err)
		}
		var log bytes.Buffer
		hideErrors := func(next occurrence.Handler) occurrence.Handler {
			return func(ctx context.Context, job occurrence.Claimed) error {
				if next(ctx, job) != nil {
					return errHandlerFails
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
			occurrence.Define[renamedBill]("pay", options).Handle(w, func(context.Context, renamedBill, occurrence.Claimed) error { return nil })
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
		occurrence.Define[bill]("pay", options).Handle(w, func(_ context.Context, p bill, _ occurrence.Claimed) error {
			if p.Cents != 900 {
				return errors.New("the amount was lost")
			}
			return nil
		})
		assert.Len(t, countersigntest.Work(t, w).Done, 3)
	}
}

func TestJobBehindACompensationIsNotLate(t *testing.T) {
	s := newDeployTest(t)
	_, err := orderJob.Record(t.Context(), s.db, 2, &occurrence.RecordOptions{OrderKey: "customer"})
	require.NoError(t, err)
	w := occurrence.NewWorker(s.db, countersign.DefaultScope(), quietWorker)
	orderJob.Handle(w, func(context.Context, int, occurrence.Claimed) error { return occurrence.Never(errHandlerFails) })
	orderJob.OnGiveUp(w, func(context.Context, int, occurrence.Claimed, occurrence.Occurrence) error {
		return occurrence.NotYet(2*time.Hour, errHandlerFails)
	})
	assert.Len(t, countersigntest.Work(t, w).Failed, 1)
	s.database.Advance(time.Hour)
	triggers, err := s.db.ReadQueue(t.Context(), countersign.DefaultScope())
	require.NoError(t, err)
	assert.Equal(t, 1, triggers[0].Counts[occurrence.Waiting])
	assert.Zero(t, triggers[0].WaitingSince)
}
