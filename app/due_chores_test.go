package app_test

import (
	"bytes"
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// These tests are about the ticks and the pruning in a long call of Service.RunDue.

var minutely = occurrence.Define[time.Duration]("minutely", occurrence.JobOptions{})

func kindWithRate(name string, count int, period time.Duration) *occurrence.Job[time.Duration] {
	return occurrence.Define[time.Duration](name, occurrence.JobOptions{RateLimit: occurrence.RateLimit{Count: count, Period: period}})
}

func recordMany(ctx context.Context, db store.Backend, kind *occurrence.Job[time.Duration], count int) error {
	_, err := kind.RecordAll(ctx, db, make([]time.Duration, count), nil)
	return err
}

// keepRecording records a chore now, and again after each interval, for some time.
func keepRecording(t *testing.T, db store.Backend, interval, length, total time.Duration) {
	record := func() {
		_, err := chore.Record(context.Background(), db, length, nil)
		assert.NoError(t, err)
	}
	record()
	var recording sync.WaitGroup
	t.Cleanup(recording.Wait) // before the store is closed
	recording.Go(func() {
		for after := interval; after < total && work(t.Context(), interval) == nil; after += interval {
			record()
		}
	})
}

// scheduleMinutely schedules a job for each minute, and waits until its first tick is due. ticks counts those that run.
func scheduleMinutely(t *testing.T, db store.Backend, service *app.Service, handle func(ctx context.Context) error) (ticks *atomic.Int64) {
	ticks = new(atomic.Int64)
	minutely.Handle(service.Worker, func(ctx context.Context, _ time.Duration, _ occurrence.Claimed) error {
		ticks.Add(1)
		return handle(ctx)
	})
	require.NoError(t, minutely.Schedule(t.Context(), db, "* * * * *", 0))
	time.Sleep(time.Minute + time.Second)
	return ticks
}

// Each load keeps one call open for more than three minutes, and for less than four.
func TestOutsideJobsLetSchedulesTick(t *testing.T) {
	tier.Slow(t)
	const busy = 200 * time.Second
	backlog := func(count int, gap time.Duration) func(*testing.T, *memory.Store, *app.Service) {
		return func(t *testing.T, db *memory.Store, service *app.Service) {
			kind := kindWithRate("limited", 1, gap)
			kind.Handle(service.Worker, doChore)
			require.NoError(t, recordMany(t.Context(), db, kind, count))
		}
	}
	for name, c := range map[string]struct {
		worker occurrence.WorkerOptions
		load   func(t *testing.T, db *memory.Store, service *app.Service)
	}{
		"one long job": {occurrence.WorkerOptions{Timeout: time.Hour}, func(t *testing.T, db *memory.Store, _ *app.Service) {
			recordChores(t, db, chore, "", 1, busy)
		}},
		"steady stream": {occurrence.WorkerOptions{}, func(t *testing.T, db *memory.Store, _ *app.Service) {
			keepRecording(t, db, 20*time.Second, 25*time.Second, busy)
		}},
		"one slot": {occurrence.WorkerOptions{Concurrency: 1}, func(t *testing.T, db *memory.Store, _ *app.Service) {
			keepRecording(t, db, 9*time.Second, 10*time.Second, 180*time.Second)
		}},
		"short gaps of a rate": {occurrence.WorkerOptions{}, backlog(200, time.Second)},
		"long gaps of a rate":  {occurrence.WorkerOptions{RateLimitWait: time.Hour}, backlog(21, 10*time.Second)},
		"one long wait":        {occurrence.WorkerOptions{RateLimitWait: time.Hour}, backlog(2, busy)},
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, db *memory.Store) {
				service := app.New(db, app.Options{Logger: quiet, Worker: c.worker})
				chore.Handle(service.Worker, doChore)
				ticks := scheduleMinutely(t, db, service, func(context.Context) error { return nil })
				c.load(t, db, service)
				require.NoError(t, service.RunDue(t.Context()))
				assert.EqualValues(t, 4, ticks.Load())
			})
		})
	}
}

// Each tick makes work for more than a minute, so a call that ticked again would never return.
func TestWorkOfASchedulesOwnLetsTheCallReturn(t *testing.T) {
	const length = 70 * time.Second
	perSecond := kindWithRate("per-second", 1, time.Second)
	slow := kindWithRate("slow", 1, 10*time.Second)
	snoozing := occurrence.Define[time.Duration]("snoozing", occurrence.JobOptions{})
	type action func(ctx context.Context, t *testing.T, db store.Backend) error
	workLong := func(ctx context.Context, _ *testing.T, _ store.Backend) error { return work(ctx, length) }
	recording := func(kind *occurrence.Job[time.Duration], count int) action {
		return func(ctx context.Context, _ *testing.T, db store.Backend) error {
			return recordMany(ctx, db, kind, count)
		}
	}
	for name, c := range map[string]struct {
		tick, outside action
		wait          time.Duration
	}{
		"long job":            {tick: workLong},
		"fan-out":             {tick: recording(perSecond, 70)},
		"fan-out that waits":  {tick: recording(slow, 8), wait: 10 * time.Minute},
		"beside a slow rate":  {tick: workLong, outside: recording(slow, 100)},
		"beside a job's poll": {tick: workLong, outside: recording(snoozing, 1)},
		"beside a trickle": {tick: workLong, outside: func(_ context.Context, t *testing.T, db store.Backend) error {
			keepRecording(t, db, time.Second, 300*time.Millisecond, 2*time.Minute)
			return nil
		}},
		"job of a publication": {tick: func(ctx context.Context, _ *testing.T, db store.Backend) error {
			return relay.Send(ctx, db, relay.Message{Kind: "tick"})
		}},
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, db *memory.Store) {
				publish := relay.PublisherFunc(func(ctx context.Context, _ relay.Publication) error {
					_, err := chore.Record(ctx, db, length, nil)
					return err
				})
				worker := occurrence.WorkerOptions{Timeout: time.Hour, RateLimitWait: c.wait}
				service := app.New(db, app.Options{Logger: quiet, Publisher: publish, Worker: worker})
				for _, kind := range []*occurrence.Job[time.Duration]{chore, perSecond, slow} {
					kind.Handle(service.Worker, doChore)
				}
				snoozing.Handle(service.Worker, func(context.Context, time.Duration, occurrence.Claimed) error {
					return occurrence.Snooze(time.Second)
				})
				ticks := scheduleMinutely(t, db, service, func(ctx context.Context) error { return c.tick(ctx, t, db) })
				if c.outside != nil {
					require.NoError(t, c.outside(t.Context(), t, db))
				}
				took, err := invoke(t, service, 5*time.Minute)
				require.NoError(t, err)
				assert.EqualValues(t, 1, ticks.Load())
				assert.InDelta(t, length.Seconds(), took.Seconds(), 2)
			})
		})
	}
}

func TestBusyCallPrunesAgain(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, db *memory.Store) {
		service := app.New(db, app.Options{Keep: 2 * time.Minute, Worker: occurrence.WorkerOptions{Timeout: time.Hour}})
		chore.Handle(service.Worker, doChore)
		recordChores(t, db, chore, "", 1, 10*time.Minute)
		message := once.Message{Handler: "orders", ID: "1", PublishedNow: true}
		_, err := once.Do(t.Context(), db, message, func(context.Context, *memory.Tx) (bool, error) { return true, nil })
		require.NoError(t, err)
		require.NoError(t, service.RunDue(t.Context()))
		answer, err := db.ReadAnswer(t.Context(), "orders", "1")
		require.NoError(t, err)
		assert.Nil(t, answer)
	})
}

// The memory store has one writer, so the repeated chores find it busy for as long as the transaction lasts.
func TestChoresBesideALongTransactionAreNoFailure(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, db *memory.Store) {
		var log bytes.Buffer
		logger := slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelWarn}))
		worker := occurrence.WorkerOptions{Lease: 10 * time.Minute}
		service := app.New(db, app.Options{Logger: logger, Keep: time.Minute, Worker: worker})
		chore.Handle(service.Worker, doChore)
		long := occurrence.Define[time.Duration]("long", occurrence.JobOptions{})
		hold := func(ctx context.Context, _ *memory.Tx, length time.Duration, _ occurrence.Claimed) error {
			return work(ctx, length)
		}
		occurrence.HandleTx(long, service.Worker, db, hold)
		recordChores(t, db, chore, "", 1, 55*time.Second)
		_, err := long.Record(t.Context(), db, 150*time.Second, &occurrence.RecordOptions{Delay: 50 * time.Second})
		require.NoError(t, err)

		_, err = invoke(t, service, 100*time.Second)
		require.NoError(t, err)
		assert.NotContains(t, log.String(), "retention: old records could not be deleted")
	})
}
