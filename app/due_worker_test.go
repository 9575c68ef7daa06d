package app_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// These tests are about the deadline of Worker.RunDue. They are here because they need flows and the alarm.

func runWorkerEveryMinute(t *testing.T, service *app.Service, times int) {
	for range times {
		next := time.Now().Add(time.Minute)
		ctx, cancel := context.WithTimeout(t.Context(), invocation)
		_, _ = service.Worker.RunDue(ctx) // it reports its deadline
		cancel()
		time.Sleep(time.Until(next))
	}
}

// An expiring context passes its deadline when a test says so.
type expiring struct {
	context.Context
	expired chan struct{}
}

func (c expiring) Done() <-chan struct{} { return c.expired }

func (c expiring) Err() error {
	select {
	case <-c.expired:
		return context.DeadlineExceeded
	default:
		return nil
	}
}

// The store's clock stands still, so the job must be behind the others although no time has passed.
func TestJobThatOutlastsWorkerRunDueGoesBehindTheOthers(t *testing.T) {
	db, _ := newStoreWithClock(t)
	service := app.New(db, app.Options{Logger: quiet})
	var order []string
	var call expiring
	chore.Handle(service.Worker, func(ctx context.Context, length time.Duration, job occurrence.Claimed) error {
		order = append(order, job.IdempotencyID)
		if length > 0 {
			close(call.expired)
		}
		return work(ctx, length)
	})
	recordChores(t, db, chore, "hangs", 1, time.Hour)
	recordChores(t, db, chore, "healthy", 2, 0)
	for range 2 {
		call = expiring{context.WithoutCancel(t.Context()), make(chan struct{})}
		_, err := service.Worker.RunDue(call)
		require.ErrorIs(t, err, context.DeadlineExceeded)
	}
	assert.Equal(t, []string{"hangs0", "healthy0", "healthy1", "hangs0"}, order)
	job := readChore(t, db, "hangs0")
	assert.Zero(t, job.Attempt)
	assert.Empty(t, job.LastError)
}

// A setbackLosingStore does not learn that a job yields, as a server doesn't.
type setbackLosingStore struct{ store.Wrapper }

func (s setbackLosingStore) ReleaseOccurrence(ctx context.Context, req occurrence.ReleaseOccurrence) (occurrence.Settled, error) {
	req.Setback = jobwait.Setback{}
	return s.Wrapper.ReleaseOccurrence(ctx, req)
}

func TestJobYieldsAlsoIfTheStoreSeesNoSetback(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, db *memory.Store) {
		service := app.New(setbackLosingStore{store.Wrap(db)}, app.Options{Logger: quiet})
		chore.Handle(service.Worker, doChore)
		recordChores(t, db, chore, "hangs", 1, time.Hour)
		recordChores(t, db, chore, "healthy", 20, time.Second)
		runWorkerEveryMinute(t, service, 2)
		assert.Equal(t, 20, countJobs(t, db, occurrence.Completed))
	})
}

func TestJobWithALimitKeyYieldsToItsKey(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, db *memory.Store) {
		perCustomer := occurrence.NewLimit("customer", occurrence.LimitOptions{Concurrency: 1, PerKey: true})
		kind := occurrence.Define[time.Duration]("keyed", occurrence.JobOptions{Limits: []*occurrence.Limit{perCustomer}})
		service := app.New(db, app.Options{Logger: quiet})
		kind.Handle(service.Worker, doChore)
		for _, length := range []time.Duration{time.Hour, 0, 0, 0, 0, 0} {
			_, err := kind.Record(t.Context(), db, length, &occurrence.RecordOptions{LimitKey: "ann"})
			require.NoError(t, err)
		}
		runWorkerEveryMinute(t, service, 6)
		assert.Equal(t, 5, countJobs(t, db, occurrence.Completed))
	})
}

func TestFlowThatOutlastsWorkerRunDueGoesBehindTheOthers(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, db *memory.Store) {
		service := app.New(db, app.Options{Logger: quiet})
		startFlows(t, db, handleSteps(service.Worker, 1), time.Hour, time.Second, time.Second)
		runWorkerEveryMinute(t, service, 12)
		assert.Equal(t, 2, countJobs(t, db, occurrence.Completed))
		assert.False(t, isAlarmRed(t, db))
	})
}

func TestJobThatBeganLateKeepsItsPosition(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, db *memory.Store) {
		service := app.New(db, app.Options{Logger: quiet})
		chore.Handle(service.Worker, doChore)
		recordChores(t, db, chore, "early", 1, 10*time.Second)
		recordChores(t, db, chore, "report", 1, 45*time.Second)
		recordChores(t, db, chore, "small", 10, 10*time.Second)
		runWorkerEveryMinute(t, service, 2)
		assert.Equal(t, occurrence.Completed, readChore(t, db, "report0").State)
	})
}

// A job with a cursor of its own looks like one that hangs. So the deadline neither raises an alarm, nor ends one.
func TestWorkerRunDueLeavesTheAlarmAsItIs(t *testing.T) {
	for _, hasFailed := range []bool{false, true} {
		inVirtualTime(t, func(t *testing.T, db *memory.Store) {
			service := app.New(db, app.Options{Logger: quiet})
			chore.Handle(service.Worker, func(ctx context.Context, length time.Duration, job occurrence.Claimed) error {
				if hasFailed && job.Epoch == 1 {
					return errors.New("status 503")
				}
				return work(ctx, length)
			})
			recordChores(t, db, chore, "", 1, time.Hour)
			runWorkerEveryMinute(t, service, 12)
			assert.Equal(t, hasFailed, isAlarmRed(t, db))
		})
	}
}

// A report fits into a call only if it is first. Mails keep coming, so it begins late whenever it has gone behind them.
func TestRareJobThatBeginsLateIsFirstInALaterCall(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, db *memory.Store) {
		service := app.New(db, app.Options{Logger: quiet})
		report := occurrence.Define[time.Duration]("report", occurrence.JobOptions{})
		chore.Handle(service.Worker, doChore)
		report.Handle(service.Worker, doChore)
		sendMails := func(minute int) { recordChores(t, db, chore, fmt.Sprint(minute, "-"), 20, time.Second) }
		sendMails(0)
		recordChores(t, db, report, "", 1, 35*time.Second)
		for minute := range 3 {
			time.AfterFunc(40*time.Second, func() { sendMails(minute + 1) })
			runWorkerEveryMinute(t, service, 1)
		}
		job, err := report.Ref("0").Read(t.Context(), db)
		require.NoError(t, err)
		assert.Equal(t, occurrence.Completed, job.State)
		assert.EqualValues(t, 3, job.Epoch, "it was cut off twice, and went behind the mails once")
	})
}

// Urgent jobs of another kind come first in each call, so the job that hangs always begins late.
func TestJobThatAlwaysBeginsLateDoesNotStopItsKind(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, db *memory.Store) {
		service := app.New(db, app.Options{Logger: quiet})
		urgent := occurrence.Define[time.Duration]("urgent", occurrence.JobOptions{})
		chore.Handle(service.Worker, doChore)
		urgent.Handle(service.Worker, doChore)
		recordChores(t, db, chore, "hangs", 1, time.Hour)
		recordChores(t, db, chore, "healthy", 1, time.Second)
		for range 2 {
			_, err := urgent.Record(t.Context(), db, 20*time.Second, &occurrence.RecordOptions{Priority: 1})
			require.NoError(t, err)
			runWorkerEveryMinute(t, service, 1)
		}
		assert.Equal(t, occurrence.Completed, readChore(t, db, "healthy0").State)
	})
}
