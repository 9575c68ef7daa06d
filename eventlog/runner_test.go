package eventlog_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// virtually runs a test in virtual time. The store has the same time.
func virtually(t *testing.T, test func(t *testing.T, w *world)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) { test(t, newWorldOn(t, memory.New(), nil)) })
}

// run starts an observer. The function that it returns stops it and returns its error.
func (w *world) run(o *eventlog.Observer) (stop func() error) {
	ctx, cancel := context.WithCancel(w.Context())
	ended := make(chan error, 1)
	go func() { ended <- o.Run(ctx) }()
	return func() error { cancel(); return <-ended }
}

func concurrent(o *eventlog.ObserverOptions) { o.Concurrency, o.PageSize = 0, 0 }

// A cutLink is a connection that can be cut: then requests get no answer.
type cutLink struct {
	*memory.Store
	cut atomic.Bool
}

func (l *cutLink) SaveObserver(ctx context.Context, r eventlog.SaveObserver) (eventlog.ObserverState, error) {
	if l.cut.Load() {
		<-ctx.Done()
		return eventlog.ObserverState{}, &store.NotTakenError{Err: ctx.Err()}
	}
	return l.Store.SaveObserver(ctx, r)
}

func (l *cutLink) ClaimObserver(ctx context.Context, r eventlog.ClaimObserver) (eventlog.ObserverState, error) {
	if l.cut.Load() {
		return eventlog.ObserverState{}, &store.UnavailableError{Reason: "cut"}
	}
	return l.Store.ClaimObserver(ctx, r)
}

// A runner that can't reach the store stops its handlers before another one takes over. When it
// can, it goes on.
func TestHandlersStopBeforeTheLeaseIsOver(t *testing.T) {
	virtually(t, func(t *testing.T, w *world) {
		w.append("a")
		type delivery struct {
			runner       string
			began, ended time.Time
			cause        error
		}
		deliveries := make(chan delivery, 9)
		start := func(s eventlog.ObserverLog, name string) func() error {
			o, err := eventlog.NewObserver(s, func(ctx context.Context, _ eventlog.Delivery) error {
				d := delivery{runner: name, began: time.Now()}
				<-ctx.Done()
				d.ended, d.cause = time.Now(), context.Cause(ctx)
				deliveries <- d
				return ctx.Err()
			}, eventlog.ObserverOptions{Name: "reader", Sequence: shop, Holder: name, Lease: time.Minute, DeliveryTimeout: time.Hour})
			require.NoError(t, err)
			return w.run(o)
		}
		l := &cutLink{Store: w.store}
		stopFirst := start(l, "first")
		time.Sleep(time.Second)
		stopSecond := start(w.store, "second")
		time.Sleep(10 * time.Minute)
		require.Empty(t, deliveries, "the first one renews its lease")
		l.cut.Store(true)
		first := <-deliveries
		var expired *eventlog.LeaseExpiredError
		require.ErrorAs(t, first.cause, &expired)
		require.ErrorIs(t, first.cause, context.DeadlineExceeded, "of the last renewal")
		time.Sleep(time.Minute)
		require.ErrorIs(t, stopSecond(), context.Canceled)
		second := <-deliveries
		assert.Equal(t, "second", second.runner)
		assert.Greater(t, second.began, first.ended)
		l.cut.Store(false)
		time.Sleep(time.Minute)
		require.ErrorIs(t, stopFirst(), context.Canceled)
		assert.Equal(t, "first", (<-deliveries).runner, "it has claimed the observer again")
	})
}

func TestOneCallAtATime(t *testing.T) {
	virtually(t, func(t *testing.T, w *world) {
		o := w.observer(w.handle)
		stop := w.run(o)
		synctest.Wait()
		var running *eventlog.ObserverRunningError
		require.ErrorAs(t, o.Run(t.Context()), &running)
		require.ErrorAs(t, o.CatchUp(t.Context()), &running)
		require.ErrorIs(t, stop(), context.Canceled)
		require.NoError(t, o.CatchUp(t.Context()))
	})
}

// A handler that ignores its context never runs twice for one source, also when the lease was
// lost in between. The other sources go on, and operators see the partition.
func TestStuckHandlerRunsOnce(t *testing.T) {
	tier.Slow(t)
	virtually(t, func(t *testing.T, w *world) {
		w.append("stuck", "a", "stuck", "a")
		var running, most atomic.Int64
		release := make(chan struct{})
		o := w.observer(func(ctx context.Context, d eventlog.Delivery) error {
			if d.Source == "stuck" {
				most.Store(max(most.Load(), running.Add(1)))
				defer running.Add(-1)
				<-release
			}
			return w.handle(ctx, d)
		}, concurrent)
		stop := w.run(o)
		time.Sleep(time.Minute)
		assert.Contains(t, w.partition("stuck").LastError, "still running")
		_, err := w.store.ReplayObserver(t.Context(), eventlog.ReplayObserver{Key: w.key}) // the runner claims again
		require.NoError(t, err)
		time.Sleep(5 * time.Second)
		w.append("a")
		time.Sleep(time.Hour)
		w.mu.Lock()
		assert.Equal(t, []string{"a@1", "a@3", "a@1 again", "a@3 again", "a@4"}, w.seen)
		w.seen = nil
		w.mu.Unlock()
		assert.EqualValues(t, 1, running.Load())
		close(release)
		time.Sleep(time.Minute)
		require.ErrorIs(t, stop(), context.Canceled)
		assert.Contains(t, w.seen, "stuck@2")
		assert.EqualValues(t, 1, most.Load())
		assert.Zero(t, w.partition("stuck"))
	})
}

// When Run returns, no handler is running, and the observer is free.
func TestRunWaitsForItsHandlers(t *testing.T) {
	virtually(t, func(t *testing.T, w *world) {
		w.append("a", "b")
		var returned atomic.Int64
		stop := w.run(w.observer(func(context.Context, eventlog.Delivery) error {
			time.Sleep(20 * time.Second)
			returned.Add(1)
			return nil
		}, concurrent))
		time.Sleep(time.Second)
		require.ErrorIs(t, stop(), context.Canceled)
		assert.EqualValues(t, 2, returned.Load())
		state, err := w.store.ReadObserver(t.Context(), w.key)
		require.NoError(t, err)
		assert.Empty(t, state.Holder)
		assert.EqualValues(t, 2, state.Next, "what was handled is saved")
	})
}

// Healthy partitions keep their rate next to many that fail, hang or are replayed.
func TestPartitionsAreIsolated(t *testing.T) {
	tier.Slow(t)
	const healthy, events = 40, 20_000
	drain := func(t *testing.T, bad int, makeBad func(w *world) []string) time.Duration {
		var took time.Duration
		virtually(t, func(t *testing.T, w *world) {
			var all []string
			if makeBad != nil {
				all = makeBad(w)
			}
			for len(all) < events+bad {
				all = append(all, fmt.Sprint("healthy ", len(all)%healthy))
			}
			w.appendMany(all)
			var left atomic.Int64
			left.Store(events)
			done := make(chan struct{})
			began := time.Now()
			stop := w.run(w.observer(func(ctx context.Context, d eventlog.Delivery) error {
				switch d.Source[:4] {
				case "hang":
					<-ctx.Done()
					return ctx.Err()
				case "fail":
					return errors.New("on purpose")
				}
				time.Sleep(time.Millisecond)
				if left.Add(-1) == 0 {
					close(done)
				}
				return nil
			}, concurrent))
			<-done
			took = time.Since(began)
			require.ErrorIs(t, stop(), context.Canceled)
		})
		return took
	}
	alone := drain(t, 0, nil)
	beside := drain(t, 1010, func(*world) (all []string) {
		for i := range 1000 {
			all = append(all, fmt.Sprint("fail ", i))
		}
		for i := range 10 {
			all = append(all, fmt.Sprint("hang ", i))
		}
		return all
	})
	t.Logf("%v alone, %v beside", alone, beside)
	assert.GreaterOrEqual(t, float64(alone)/float64(beside), 0.9)
}

func (w *world) appendMany(sources []string) {
	w.Helper()
	for batch := range slices.Chunk(sources, eventlog.MaxEvents) {
		events := make([]eventlog.Event, len(batch))
		for i, source := range batch {
			events[i] = eventlog.Event{Type: "happened", Source: source, Content: []byte(`{}`)}
		}
		_, err := w.store.AppendEvents(w.Context(), eventlog.AppendEvents{Sequence: shop, Events: events})
		require.NoError(w, err)
	}
}

// With Concurrency 1, handlers never run at the same time, also not those of retries. Retries get
// their turn while there are new events.
func TestHandlersRunAlone(t *testing.T) {
	virtually(t, func(t *testing.T, w *world) {
		w.append("bad", "a", "bad")
		var running, bad atomic.Int64
		stop := w.run(w.observer(func(_ context.Context, d eventlog.Delivery) error {
			assert.EqualValues(t, 1, running.Add(1))
			defer running.Add(-1)
			time.Sleep(100 * time.Millisecond)
			if d.Source == "bad" && bad.Add(1) < 3 {
				return errors.New("on purpose")
			}
			return nil
		}))
		for range 100 {
			time.Sleep(100 * time.Millisecond)
			w.append("a")
		}
		assert.EqualValues(t, 4, bad.Load())
		require.ErrorIs(t, stop(), context.Canceled)
	})
}

func TestFailureIsLogged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log bytes.Buffer
		w := newWorld(t)
		w.append("a", "b")
		w.fail["b"] = errors.New("on purpose")
		require.NoError(t, w.observer(w.handle, func(o *eventlog.ObserverOptions) { o.Logger = slog.New(slog.NewTextHandler(&log, nil)) }).CatchUp(t.Context()))
		for _, part := range []string{"observer=reader", "event_store=shop", "namespace=eu", "sequence=log", "subject=partition/shop/eu/log/reader/b", "number=1", "attempt=1", `error="on purpose"`} {
			assert.Contains(t, log.String(), part)
		}
	})
}

// An operator can retry a partition that only waits, and skip the event that fails.
func TestOperatorsRetryAndSkip(t *testing.T) {
	w := newWorld(t)
	w.fail["a"] = errors.New("broken")
	w.append("a", "b", "a", "a")
	w.catchUp("b@1")
	retry := eventlog.RetryPartition{Key: w.key, Source: "a", Operator: "ann"}
	_, err := w.store.RetryPartition(t.Context(), retry)
	require.NoError(t, err)
	w.catchUp() // now, and not after a second
	require.Equal(t, 1, w.partition("a").Attempts)

	retry.Skip = true
	_, err = w.store.RetryPartition(t.Context(), retry)
	require.ErrorIs(t, err, countersign.ErrMalformed, "without a reason")
	retry.Reason = "the order was a test"
	for _, wrong := range []eventlog.RetryPartition{{Source: "a", Event: 2}, {Source: "b", Event: 1}, {Source: "nobody"}} {
		wrong.Key, wrong.Operator, wrong.Reason, wrong.Skip = retry.Key, retry.Operator, retry.Reason, true
		_, err = w.store.RetryPartition(t.Context(), wrong)
		var not *eventlog.NotFailedError
		require.ErrorAs(t, err, &not)
	}
	p, err := w.store.RetryPartition(t.Context(), retry)
	require.NoError(t, err)
	assert.EqualValues(t, 1, p.From)
	_, err = w.store.RetryPartition(t.Context(), retry)
	require.Error(t, err, "it was skipped")
	w.catchUp()
	retry.Event = w.partition("a").From
	assert.EqualValues(t, 2, retry.Event)
	_, err = w.store.RetryPartition(t.Context(), retry)
	require.NoError(t, err)
	delete(w.fail, "a")
	w.catchUp("a@3")

	for name, req := range map[string]eventlog.ReadPartitions{"all": {}, "of a source": {Source: "a"}} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				req.Key, req.Skipped, req.Limit = w.key, true, 1
				for _, number := range []uint64{0, 2} {
					skipped, err := w.store.ReadPartitions(t.Context(), req)
					require.NoError(t, err)
					require.Len(t, skipped, 1)
					s := skipped[0]
					assert.Equal(t, number, s.From)
					assert.Equal(t, []string{"a", "ann", "the order was a test", "broken"}, []string{s.Source, s.Operator, s.Reason, s.LastError})
					assert.Equal(t, w.clock.Now(), s.OperatorAt)
					req.After, req.AfterEvent = s.Source, s.From
				}
				skipped, err := w.store.ReadPartitions(t.Context(), req)
				require.NoError(t, err)
				require.Empty(t, skipped)
			})
		})
	}
}

// A runner notices what an operator does without losing its lease.
func TestRunnerNoticesASkip(t *testing.T) {
	virtually(t, func(t *testing.T, w *world) {
		w.fail["a"] = errors.New("broken")
		w.append("a", "a")
		stop := w.run(w.observer(func(ctx context.Context, d eventlog.Delivery) error {
			if d.Number > 0 {
				w.mu.Lock()
				delete(w.fail, "a")
				w.mu.Unlock()
			}
			return w.handle(ctx, d)
		}))
		time.Sleep(20 * time.Second) // the next retry is in 11 s
		_, err := w.store.RetryPartition(t.Context(), eventlog.RetryPartition{Key: w.key, Source: "a", Operator: "ann", Reason: "none", Skip: true})
		require.NoError(t, err)
		time.Sleep(time.Second)
		require.ErrorIs(t, stop(), context.Canceled)
		assert.Equal(t, []string{"a@1"}, w.seen)
	})
}

func TestWaitObserved(t *testing.T) {
	virtually(t, func(t *testing.T, w *world) {
		wait := func(ctx context.Context, number uint64) error {
			return eventlog.WaitObserved(ctx, w.store, w.key, number)
		}
		w.append("a", "b")
		early, cancelEarly := context.WithTimeout(t.Context(), time.Minute)
		defer cancelEarly()
		// The observer has never run. Programs compare this error with ==.
		require.Equal(t, context.DeadlineExceeded, wait(early, 0))
		w.fail["a"] = errors.New("broken")
		stop := w.run(w.observer(w.handle))
		time.Sleep(time.Second)
		for _, number := range []uint64{2, 9} {
			var ahead *eventlog.AheadError
			require.ErrorAs(t, wait(t.Context(), number), &ahead)
			assert.Equal(t, eventlog.AheadError{Sequence: shop, From: number, Next: 2}, *ahead)
		}
		require.NoError(t, wait(t.Context(), 1))
		short, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		require.ErrorIs(t, wait(short, 0), context.DeadlineExceeded, "it has failed")
		w.append("a")
		waited := make(chan error, 1)
		go func() { waited <- wait(t.Context(), 2) }()
		time.Sleep(time.Minute)
		require.Empty(t, waited, "an earlier event of the partition has failed")
		w.mu.Lock()
		delete(w.fail, "a")
		w.mu.Unlock()
		require.NoError(t, <-waited)
		assert.Equal(t, []string{"b@1", "a@0", "a@2"}, w.seen)
		_, err := w.store.ReplayObserver(t.Context(), eventlog.ReplayObserver{Key: w.key})
		require.NoError(t, err)
		require.NoError(t, wait(t.Context(), 2), "it was handled before the replay")
		require.ErrorIs(t, stop(), context.Canceled)
		_, err = w.store.DropNamespace(t.Context(), shop.Namespace)
		require.NoError(t, err)
		require.Error(t, wait(t.Context(), 0))
	})
}

// Whoever holds a number or an observer of a namespace that was dropped is told so.
func TestDroppedNamespaceIsTold(t *testing.T) {
	for name, again := range map[string]bool{"dropped": false, "created again": true} {
		t.Run(name, func(t *testing.T) {
			virtually(t, func(t *testing.T, w *world) {
				w.append("a", "b", "c")
				tail, err := w.store.ReadTail(t.Context(), eventlog.ReadTail{Sequence: shop})
				require.NoError(t, err)
				require.NotZero(t, tail.Incarnation)
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				ends := make(chan error, 3)
				go func() { ends <- w.observer(w.handle).Run(ctx) }()
				go func() {
					for _, err := range eventlog.Follow(ctx, w.store, eventlog.ReadEvents{Sequence: shop}) {
						if err != nil {
							ends <- err
						}
					}
				}()
				go func() {
					ends <- w.store.AwaitEvents(ctx, eventlog.AwaitEvents{Sequence: shop, From: 3, Incarnation: tail.Incarnation})
				}()
				time.Sleep(1500 * time.Millisecond) // nobody polls at this moment
				_, err = w.store.DropNamespace(t.Context(), shop.Namespace)
				require.NoError(t, err)
				actual := uint64(0)
				if again {
					w.append("a", "b", "c", "d")
					now, err := w.store.ReadTail(t.Context(), eventlog.ReadTail{Sequence: shop})
					require.NoError(t, err)
					actual = now.Incarnation
					require.NotEqual(t, tail.Incarnation, actual)
				}
				want := eventlog.IncarnationError{Sequence: shop, Expected: tail.Incarnation, Actual: actual}
				for range 3 {
					var other *eventlog.IncarnationError
					require.ErrorAs(t, <-ends, &other)
					assert.Equal(t, want, *other)
				}
				_, err = w.store.ReadEvents(t.Context(), eventlog.ReadEvents{Sequence: shop, Incarnation: tail.Incarnation})
				var other *eventlog.IncarnationError
				require.ErrorAs(t, err, &other)
				if again { // a new start is a new observer
					w.catchUp("a@0", "b@1", "c@2", "d@3")
				}
			})
		})
	}
}

// A claimLink calls a function before each claim.
type claimLink struct {
	*memory.Store
	before func()
}

func (l *claimLink) ClaimObserver(ctx context.Context, r eventlog.ClaimObserver) (eventlog.ObserverState, error) {
	l.before()
	return l.Store.ClaimObserver(ctx, r)
}

// A runner that claims the observer of the new namespace leaves nothing of the old one in it.
func TestNamespaceDroppedBeforeAClaim(t *testing.T) {
	virtually(t, func(t *testing.T, w *world) {
		w.append("a", "b")
		claims := 0
		l := &claimLink{w.store, func() {
			if claims++; claims == 2 {
				_, err := w.store.DropNamespace(t.Context(), shop.Namespace)
				require.NoError(t, err)
				w.append("x", "y")
			}
		}}
		o, err := eventlog.NewObserver(l, w.handle, eventlog.ObserverOptions{Name: w.key.Name, Sequence: shop})
		require.NoError(t, err)
		ended := make(chan error, 1)
		go func() { ended <- o.Run(t.Context()) }()
		time.Sleep(3 * time.Second)
		_, err = w.store.ReplayObserver(t.Context(), eventlog.ReplayObserver{Key: w.key, From: 2}) // so that it claims again
		require.NoError(t, err)
		var other *eventlog.IncarnationError
		require.ErrorAs(t, <-ended, &other)
		w.catchUp("x@0", "y@1")
	})
}

// A page of the new sequence does not follow one of the old sequence.
func TestNamespaceDroppedBetweenPages(t *testing.T) {
	w := newWorld(t)
	w.append("a", "b", "c")
	var last error
	for e, err := range eventlog.Events(t.Context(), w.store, eventlog.ReadEvents{Sequence: shop, Limit: 1}) {
		if last = err; err == nil && e.Number == 0 {
			_, err := w.store.DropNamespace(t.Context(), shop.Namespace)
			require.NoError(t, err)
			w.append("x", "y", "z")
		}
	}
	var other *eventlog.IncarnationError
	require.ErrorAs(t, last, &other)
}

// After the restore of a backup, readers can have numbers that the sequence does not have yet.
func TestNumbersAheadAreTold(t *testing.T) {
	w := newWorld(t)
	w.append("a", "b")
	o := w.observer(w.handle, func(o *eventlog.ObserverOptions) { o.StartAt = 3 })
	read := eventlog.ReadEvents{Sequence: shop, From: 3}
	for name, f := range map[string]func() error{
		"read":     func() error { _, err := w.store.ReadEvents(t.Context(), read); return err },
		"await":    func() error { return w.store.AwaitEvents(t.Context(), eventlog.AwaitEvents{Sequence: shop, From: 3}) },
		"run":      func() error { return o.Run(t.Context()) },
		"catch up": func() error { return o.CatchUp(t.Context()) },
		"follow": func() (last error) {
			for _, last = range eventlog.Follow(t.Context(), w.store, read) {
			}
			return last
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var ahead *eventlog.AheadError
				require.ErrorAs(t, f(), &ahead)
				assert.Equal(t, eventlog.AheadError{Sequence: shop, From: 3, Next: 2}, *ahead)
			})
		})
	}
	_, err := w.store.AppendEvents(t.Context(), eventlog.AppendEvents{Sequence: shop, Scopes: []eventlog.Scope{{Expected: eventlog.Seen(9)}}})
	require.NoError(t, err, "a scope is not violated")
	read.From = 2
	page, err := w.store.ReadEvents(t.Context(), read)
	require.NoError(t, err)
	assert.True(t, page.End)
}

func TestEventsEndsAlthoughTheLogGrows(t *testing.T) {
	w := newWorld(t)
	w.append("a", "b", "c")
	var seen []uint64
	for e, err := range eventlog.Events(t.Context(), w.store, eventlog.ReadEvents{Sequence: shop, Limit: 2}) {
		require.NoError(t, err)
		seen = append(seen, e.Number)
		w.append("x", "y")
	}
	assert.Equal(t, []uint64{0, 1, 2}, seen)
}

func TestFilterBySubject(t *testing.T) {
	w := newWorld(t)
	for i, subject := range []string{"ann", "bob", "", "ann"} {
		_, err := w.store.AppendEvents(t.Context(), eventlog.AppendEvents{Sequence: shop, Events: []eventlog.Event{
			{Type: "happened", Source: fmt.Sprint(i), Subject: subject, Tags: []eventlog.Tag{{Value: "t"}}, Content: []byte(`{}`)},
		}})
		require.NoError(t, err)
	}
	for _, f := range []eventlog.Filter{{Subject: "ann"}, {Subject: "ann", Tags: []eventlog.Tag{{Value: "t"}}}, {Subject: "ann", EventTypes: []string{"happened"}}} {
		var seen []uint64
		for e, err := range eventlog.Events(t.Context(), w.store, eventlog.ReadEvents{Sequence: shop, Filter: f}) {
			require.NoError(t, err)
			seen = append(seen, e.Number)
		}
		assert.Equal(t, []uint64{0, 3}, seen)
		f.Subject = "bob"
		tail, err := w.store.ReadTail(t.Context(), eventlog.ReadTail{Sequence: shop, Filter: f})
		require.NoError(t, err)
		assert.EqualValues(t, 1, tail.Last)
	}
}

// A brokenStore answers every request of a runner with an error.
type brokenStore struct {
	*memory.Store
	err atomic.Pointer[error]
}

func (s *brokenStore) ReadEvents(ctx context.Context, r eventlog.ReadEvents) (eventlog.Page, error) {
	if err := s.err.Load(); err != nil {
		return eventlog.Page{}, *err
	}
	return s.Store.ReadEvents(ctx, r)
}

func TestRunGoesOnUntilTheStoreIsClosed(t *testing.T) {
	virtually(t, func(t *testing.T, w *world) {
		s := &brokenStore{Store: w.store}
		o, err := eventlog.NewObserver(s, w.handle, eventlog.ObserverOptions{Name: "reader", Sequence: shop})
		require.NoError(t, err)
		ended := make(chan error, 1)
		go func() { ended <- o.Run(t.Context()) }()
		for _, broken := range []error{&store.UnavailableError{Reason: "down"}, &store.StatementError{Err: errLost}, &store.UnusableError{}, errLost} {
			s.err.Store(&broken)
			w.append("a")
			time.Sleep(time.Hour)
			s.err.Store(nil)
			time.Sleep(10 * time.Second)
			require.Empty(t, ended, "%v", broken)
		}
		require.NoError(t, w.store.Close())
		require.ErrorIs(t, <-ended, countersign.ErrClosed)
		assert.Len(t, w.seen, 4)
	})
}

// A slowTxLog notes whether two transactions would be open together on a database server.
type slowTxLog struct {
	*memory.Store
	open       atomic.Int64
	hasOverlap atomic.Bool
}

func (l *slowTxLog) InTx(ctx context.Context, body func(context.Context, *memory.Tx) error) error {
	if l.open.Add(1) > 1 {
		l.hasOverlap.Store(true)
	}
	defer l.open.Add(-1)
	time.Sleep(300 * time.Millisecond)
	return l.Store.InTx(ctx, body)
}

func TestTxObserverRetriesBetweenItsOtherEventsByDefault(t *testing.T) {
	for _, concurrency := range []int{0, 2} {
		virtually(t, func(t *testing.T, w *world) {
			w.append("broken", "late", "late too")
			w.append(slices.Repeat([]string{"healthy"}, 20)...)
			log := &slowTxLog{Store: w.store}
			o, err := eventlog.NewTxObserver(log, func(ctx context.Context, _ *memory.Tx, d eventlog.Delivery) error {
				if d.Source == "broken" || d.Source != "healthy" && d.Attempt == 1 {
					return errors.New("not now")
				}
				return w.handle(ctx, d)
			}, eventlog.ObserverOptions{
				Name: "reader", Sequence: shop, Concurrency: concurrency, Logger: slog.New(slog.DiscardHandler),
			})
			require.NoError(t, err)
			stop := w.run(o)
			time.Sleep(time.Minute)
			require.ErrorIs(t, stop(), context.Canceled)
			assert.Len(t, w.seen, 22, "the failing partition stops no other")
			assert.Equal(t, concurrency > 1, log.hasOverlap.Load())
		})
	}
}
