package app_test

import (
	"context"
	"errors"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// newObserver returns an observer of orderLog, and registers the type of its events.
func newObserver(t *testing.T, db store.Backend, o eventlog.ObserverOptions, handle eventlog.Handler) *eventlog.Observer {
	t.Helper()
	types := []eventlog.EventType{{ID: "placed", Schema: []byte("true")}}
	_, err := db.RegisterEventTypes(t.Context(), eventlog.RegisterEventTypes{EventStore: "shop", Types: types})
	require.NoError(t, err)
	o.Sequence, o.Logger = orderLog, quiet
	observer, err := eventlog.NewObserver(db, handle, o)
	require.NoError(t, err)
	return observer
}

func place(ctx context.Context, db store.Backend, source string) error {
	_, err := eventlog.NewClient(db, orderLog).Append(ctx, eventlog.Event{Type: "placed", Source: source, Content: []byte("1")})
	return err
}

func runDueFor(t *testing.T, service *app.Service, limit time.Duration) {
	ctx, cancel := context.WithTimeout(t.Context(), limit)
	defer cancel()
	assert.NoError(t, service.RunDue(ctx))
	assert.NoError(t, ctx.Err(), "RunDue returns before its deadline")
}

// A job appends an event, whose observer enqueues the next job. Another observer fails all the time.
func TestOneCallRunsJobsAndFollowersInTurn(t *testing.T) {
	db, clock := newStoreWithClock(t)
	service := app.New(db, app.Options{Keep: app.Forever})
	var mails atomic.Int64
	service.Follow(newObserver(t, db, eventlog.ObserverOptions{Name: "broken"}, func(context.Context, eventlog.Delivery) error {
		return errors.New("broken")
	}))
	service.Follow(newObserver(t, db, eventlog.ObserverOptions{Name: "mails"}, func(ctx context.Context, d eventlog.Delivery) error {
		_, err := mail.Record(ctx, db, d.Source, nil)
		return err
	}))
	worker := service.NewWorker(occurrence.WorkerOptions{})
	mail.Handle(worker, func(ctx context.Context, source string, _ occurrence.Claimed) error {
		if mails.Add(1); len(source) == 3 {
			return nil
		}
		return place(ctx, db, source+"x")
	})
	for name, run := range map[string]func(){
		"RunDue":      func() { require.NoError(t, service.RunDue(t.Context())) },
		"Settle":      func() { countersigntest.Settle(t, service) },
		"RunFlowsFor": func() { clock.RunFlowsFor(worker, 0) },
	} {
		require.NoError(t, place(t.Context(), db, "x"))
		run()
		assert.EqualValues(t, 3, mails.Swap(0), name)
	}
}

func TestFailedEventIsRetriedInALaterCall(t *testing.T) {
	db, clock := newStoreWithClock(t)
	service := app.New(db, app.Options{Keep: app.Forever})
	var attempts []int
	service.Follow(newObserver(t, db, eventlog.ObserverOptions{Name: "mails"}, func(_ context.Context, d eventlog.Delivery) error {
		if attempts = append(attempts, d.Attempt); d.Attempt == 1 {
			return errors.New("not now")
		}
		return nil
	}))
	require.NoError(t, place(t.Context(), db, "a"))
	countersigntest.Settle(t, service)
	assert.Equal(t, []int{1}, attempts)
	clock.Advance(time.Minute)
	countersigntest.Settle(t, service)
	assert.Equal(t, []int{1, 2}, attempts)
}

func TestJobsBeginAfterTheFollowersHaveCaughtUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := newStore(t)
		service := app.New(db, app.Options{Keep: app.Forever})
		var projected, reported atomic.Int64
		service.Follow(projection.NewTxPages(db, "sales", func(_ context.Context, _ *memory.Tx, page []projection.News) error {
			time.Sleep(100 * time.Millisecond)
			projected.Add(int64(len(page)))
			return nil
		}, projection.Options{}))
		mail.Handle(service.Worker, func(context.Context, string, occurrence.Claimed) error {
			reported.Store(projected.Load())
			return nil
		})
		host := durable.NewHost(db, durable.Machine[int, int, int]{
			Version: 1,
			Apply:   func(sum, event int) int { return sum + event },
			Decide:  func(_, n int) (durable.Decision[int], error) { return durable.Decision[int]{Events: []int{n}}, nil },
		}, &durable.HostOptions{Create: true})
		for i := range int64(3) {
			_, err := host.Handle(t.Context(), durable.Grant{Owner: strconv.FormatInt(i, 10)}, durable.Inbox{ID: "1", PublishedNow: true}, 1)
			require.NoError(t, err)
			_, err = mail.Record(t.Context(), db, "report", nil)
			require.NoError(t, err)
			runDueFor(t, service, time.Minute)
			assert.Equal(t, i+1, reported.Load())
		}
	})
}

// Each event has a source of its own, and the fourth one hangs for longer than a call. Two calls overlap.
func TestEventThatHangsBlocksAndRepeatsNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := newStore(t)
		var delivered, mails atomic.Int64
		handle := func(ctx context.Context, d eventlog.Delivery) error {
			if assert.Equal(t, 1, d.Attempt); d.Number == 3 {
				<-ctx.Done()
				return ctx.Err()
			}
			delivered.Add(1)
			return nil
		}
		services := make([]*app.Service, 2)
		for i := range services {
			services[i] = app.New(db, app.Options{Keep: time.Hour})
			services[i].Follow(newObserver(t, db, eventlog.ObserverOptions{Name: "mails"}, handle))
		}
		mail.Handle(services[0].Worker, func(context.Context, string, occurrence.Claimed) error { mails.Add(1); return nil })
		for i := range 10 {
			require.NoError(t, place(t.Context(), db, strconv.Itoa(i)))
		}
		for range 3 {
			_, err := mail.Record(t.Context(), db, "ann", nil)
			require.NoError(t, err)
			var calls sync.WaitGroup
			for _, service := range []*app.Service{services[0], services[0], services[1]} {
				calls.Go(func() { runDueFor(t, service, 20*time.Second) })
			}
			calls.Wait()
			time.Sleep(time.Minute)
		}
		assert.EqualValues(t, 9, delivered.Load())
		assert.EqualValues(t, 3, mails.Load())
	})
}

func TestDeadlineLetsRunningDeliveriesFinish(t *testing.T) {
	for _, concurrency := range []int{1, 4} {
		synctest.Test(t, func(t *testing.T) {
			db := newStore(t)
			service := app.New(db, app.Options{Keep: time.Hour})
			var delivered atomic.Int64
			options := eventlog.ObserverOptions{Name: "mails", Concurrency: concurrency}
			service.Follow(newObserver(t, db, options, func(ctx context.Context, d eventlog.Delivery) error {
				time.Sleep(3 * time.Second)
				assert.NoError(t, ctx.Err())
				assert.Equal(t, 1, d.Attempt)
				delivered.Add(1)
				return nil
			}))
			const events = 60
			for i := range events {
				require.NoError(t, place(t.Context(), db, strconv.Itoa(i)))
			}
			runDueFor(t, service, 20*time.Second)
			assert.Less(t, delivered.Load(), int64(events))
			for range events / 4 {
				runDueFor(t, service, 20*time.Second)
			}
			assert.EqualValues(t, events, delivered.Load())
		})
	}
}

func TestNoCallCreatesADroppedObserverAgain(t *testing.T) {
	key := eventlog.ObserverKey{Sequence: orderLog, Name: "mails"}
	for name, drop := range map[string]func(context.Context, store.Backend) error{
		"observer": func(ctx context.Context, db store.Backend) error {
			return db.(eventlog.ObserverDropper).DropObserver(ctx, eventlog.DropObserver{Key: key})
		},
		"tenant": func(ctx context.Context, db store.Backend) error {
			_, err := db.DropNamespace(ctx, orderLog.Namespace)
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			db, _ := newStoreWithClock(t)
			log := new(journal)
			service := app.New(db, app.Options{Keep: app.Forever, Logger: log.logger()})
			var delivered atomic.Int64
			service.Follow(newObserver(t, db, eventlog.ObserverOptions{Name: key.Name}, func(context.Context, eventlog.Delivery) error {
				delivered.Add(1)
				return nil
			}))
			require.NoError(t, place(t.Context(), db, "a"))
			require.NoError(t, service.RunDue(t.Context()))
			require.NoError(t, drop(t.Context(), db))
			for range 2 {
				require.NoError(t, service.RunDue(t.Context()))
			}
			assert.EqualValues(t, 1, delivered.Load())
			_, err := db.ReadObserver(t.Context(), key)
			assert.ErrorAs(t, err, new(*eventlog.UnknownObserverError))
			log.requireOne(t, "an observer has ended", "tables were emptied", "a new observer and a new service")

			renewed := app.New(db, app.Options{Keep: app.Forever, Logger: log.logger()})
			renewed.Follow(newObserver(t, db, eventlog.ObserverOptions{Name: key.Name}, func(context.Context, eventlog.Delivery) error {
				delivered.Add(1)
				return nil
			}))
			require.NoError(t, place(t.Context(), db, "b"))
			require.NoError(t, renewed.RunDue(t.Context()))
			assert.Greater(t, delivered.Load(), int64(1))
		})
	}
}

func TestIdleFollowerIsNotClaimed(t *testing.T) {
	db, _ := newStoreWithClock(t)
	service := app.New(db, app.Options{Keep: app.Forever})
	service.Follow(projection.NewLatest(db, "latest", func(context.Context, durable.LatestValue) error { return nil }, projection.Options{}))
	service.Follow(newObserver(t, db, eventlog.ObserverOptions{Name: "mails"}, func(context.Context, eventlog.Delivery) error { return nil }))
	require.NoError(t, place(t.Context(), db, "a"))
	fencesAfterCall := func() (fences []uint64) {
		require.NoError(t, service.RunDue(t.Context()))
		for _, key := range []eventlog.ObserverKey{projection.Key("latest"), {Sequence: orderLog, Name: "mails"}} {
			state, err := db.ReadObserver(t.Context(), key)
			require.NoError(t, err)
			fences = append(fences, state.Fence)
		}
		return fences
	}
	first := fencesAfterCall()
	assert.Equal(t, first, fencesAfterCall())
}

func TestRunRunsFollowersExceptInTheRoleWeb(t *testing.T) {
	for role, want := range map[app.Role]int64{app.Both: 1, app.Worker: 1, app.Web: 0} {
		synctest.Test(t, func(t *testing.T) {
			db := newStore(t)
			service := app.New(db, app.Options{Keep: app.Forever, Role: role})
			var delivered atomic.Int64
			service.Follow(newObserver(t, db, eventlog.ObserverOptions{Name: "mails"}, func(context.Context, eventlog.Delivery) error {
				delivered.Add(1)
				return nil
			}))
			stop := start(t, service)
			require.NoError(t, place(t.Context(), db, "a"))
			time.Sleep(3 * time.Second)
			assert.NoError(t, stop())
			assert.Equal(t, want, delivered.Load(), role)
		})
	}
}

func TestMalformedFollowerIsTheErrorOfTheCall(t *testing.T) {
	for _, f := range []app.Follower{nil, (*eventlog.Observer)(nil), projection.New(nil, "", nil, projection.Options{})} {
		service := app.New(newStore(t), app.Options{Keep: app.Forever})
		service.Follow(f)
		assert.ErrorIs(t, service.RunDue(t.Context()), countersign.ErrMalformed)
		assert.ErrorIs(t, service.Run(t.Context()), countersign.ErrMalformed)
	}
}
