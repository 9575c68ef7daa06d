package eventlog_test

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// testClock changes only when a test advances it.
type testClock struct {
	mu  sync.Mutex
	now time.Time
}

func (c *testClock) Now() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.now
}

func (c *testClock) move(d time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.now = c.now.Add(d)
}

var shop = eventlog.Log(countersign.Namespace{EventStore: "shop", Name: "eu"})

// world is a memory store with an observer, its clock, and the events that it has handled.
type world struct {
	*testing.T
	store *memory.Store
	clock *testClock
	key   eventlog.ObserverKey

	mu   sync.Mutex
	seen []string // source@number, with " again" for a replay
	fail map[string]error
}

// newWorld returns a world whose store has a clock of its own. Observers have timers, too, so run them inside [synctest.Test].
func newWorld(t *testing.T) *world {
	clock := &testClock{now: time.Date(2026, 5, 1, 12, 0, 0, 0, time.UTC)}
	return newWorldOn(t, memory.OpenWith(memory.NewMedium(), &memory.Options{Clock: clock}), clock)
}

func newWorldOn(t *testing.T, s *memory.Store, clock *testClock) *world {
	w := &world{T: t, clock: clock, store: s, fail: map[string]error{}}
	w.key = eventlog.ObserverKey{Sequence: shop, Name: "reader"}
	_, err := w.store.RegisterEventTypes(t.Context(), eventlog.RegisterEventTypes{EventStore: "shop", Types: []eventlog.EventType{{ID: "happened", Schema: []byte(`true`)}, {ID: "other", Schema: []byte(`true`)}}})
	require.NoError(t, err)
	return w
}

func (w *world) append(sources ...string) {
	w.Helper()
	for _, source := range sources {
		_, err := w.store.AppendEvents(w.Context(), eventlog.AppendEvents{Sequence: shop, Events: []eventlog.Event{{Type: "happened", Source: source, Content: []byte(`{}`)}}})
		require.NoError(w, err)
	}
}

func (w *world) handle(_ context.Context, d eventlog.Delivery) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if err := w.fail[d.Source]; err != nil {
		return err
	}
	what := fmt.Sprintf("%s@%d", d.Source, d.Number)
	if d.Replay {
		what += " again"
	}
	w.seen = append(w.seen, what)
	return nil
}

func (w *world) observer(handler eventlog.Handler, change ...func(*eventlog.ObserverOptions)) *eventlog.Observer {
	w.Helper()
	o := eventlog.ObserverOptions{Name: w.key.Name, Sequence: shop, PageSize: 2, Concurrency: 1}
	for _, f := range change {
		f(&o)
	}
	observer, err := eventlog.NewObserver(w.store, handler, o)
	require.NoError(w, err)
	return observer
}

func (w *world) catchUp(want ...string) {
	w.Helper()
	w.seen = nil
	require.NoError(w, w.observer(w.handle).CatchUp(w.Context()))
	assert.Equal(w, want, w.seen)
}

func (w *world) partition(source string) eventlog.Partition {
	w.Helper()
	all, err := w.store.ReadPartitions(w.Context(), eventlog.ReadPartitions{Key: w.key})
	require.NoError(w, err)
	for _, p := range all {
		if p.Source == source {
			return p
		}
	}
	return eventlog.Partition{}
}

func TestObserverPassesWhatItsFilterLeavesOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		w.append("a", "b", "a", "b", "b", "b")
		var seen []uint64
		o := w.observer(func(_ context.Context, d eventlog.Delivery) error { seen = append(seen, d.Number); return nil },
			func(o *eventlog.ObserverOptions) { o.Filter.Source = "a" })
		require.NoError(t, o.CatchUp(t.Context()))
		assert.Equal(t, []uint64{0, 2}, seen)
		state, err := w.store.ReadObserver(t.Context(), w.key)
		require.NoError(t, err)
		assert.EqualValues(t, 6, state.Next)
	})
}

func TestFailedPartitionStopsAlone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		w.fail["a"] = errors.New("no\x00 \xff")
		w.append("a", "b", "a", "b")
		w.catchUp("b@1", "b@3")
		p := w.partition("a")
		assert.EqualValues(t, 0, p.From)
		assert.Equal(t, 1, p.Attempts)
		assert.Equal(t, "no\uFFFD \uFFFD", p.LastError)
		w.append("a", "b")
		w.catchUp("b@5")
		w.clock.move(999 * time.Millisecond)
		delete(w.fail, "a")
		w.catchUp() // not due
		w.clock.move(time.Millisecond)
		w.catchUp("a@0", "a@2", "a@4")
		assert.Zero(t, w.partition("a"))
		w.append("a")
		w.catchUp("a@6")
	})
}

func TestPartitionIsQuarantinedAfterItsRetries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		w.fail["a"] = errors.New("broken")
		w.append("a", "b")
		w.catchUp("b@1")
		delay := time.Second
		for retry := 1; retry <= eventlog.MaxRetries; retry++ {
			p := w.partition("a")
			require.False(t, p.Quarantined)
			require.Equal(t, delay, p.RetryAt.Sub(w.clock.Now()))
			w.clock.move(delay - time.Microsecond)
			w.catchUp()
			require.Equal(t, retry, w.partition("a").Attempts, "too early")
			w.clock.move(time.Microsecond)
			w.catchUp()
			delay = min(2*delay, eventlog.LongestRetry)
		}
		require.True(t, w.partition("a").Quarantined)
		delete(w.fail, "a")
		w.clock.move(time.Hour)
		w.catchUp()

		_, err := w.store.RetryPartition(t.Context(), eventlog.RetryPartition{Key: w.key, Source: "a"})
		require.ErrorIs(t, err, countersign.ErrMalformed, "without an operator")
		_, err = w.store.RetryPartition(t.Context(), eventlog.RetryPartition{Key: w.key, Source: "b", Operator: "ops"})
		var not *eventlog.NotFailedError
		require.ErrorAs(t, err, &not)
		p, err := w.store.RetryPartition(t.Context(), eventlog.RetryPartition{Key: w.key, Source: "a", Operator: "ops"})
		require.NoError(t, err)
		assert.Equal(t, "ops", p.Operator)
		assert.Equal(t, w.clock.Now(), p.OperatorAt)
		w.catchUp("a@0")
	})
}

func TestReplayIsMarked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		w.append("a", "b", "a", "b")
		w.catchUp("a@0", "b@1", "a@2", "b@3")
		_, err := w.store.ReplayObserver(t.Context(), eventlog.ReplayObserver{Key: w.key, From: 2})
		require.NoError(t, err)
		w.append("a")
		w.catchUp("a@2 again", "b@3 again", "a@4")
		_, err = w.store.ReplayObserver(t.Context(), eventlog.ReplayObserver{Key: w.key, Source: "b", From: 0})
		require.NoError(t, err)
		w.append("b")
		w.catchUp("b@1 again", "b@3 again", "b@5")
		_, err = w.store.ReplayObserver(t.Context(), eventlog.ReplayObserver{Key: w.key, From: 7})
		require.ErrorIs(t, err, countersign.ErrMalformed, "events would be left out")
	})
}

// A replay of all events can begin after the event at which a partition has failed. That
// event must still be retried.
func TestReplayKeepsWhatWasNotHandled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		w.fail["a"] = errors.New("broken")
		w.append("a", "b", "a", "b")
		w.catchUp("b@1", "b@3")
		_, err := w.store.ReplayObserver(t.Context(), eventlog.ReplayObserver{Key: w.key, From: 1})
		require.NoError(t, err)
		delete(w.fail, "a")
		w.clock.move(time.Second)
		w.seen = nil
		require.NoError(t, w.observer(w.handle).CatchUp(t.Context()))
		assert.ElementsMatch(t, []string{"a@0", "b@1 again", "b@3 again", "a@2"}, w.seen)
	})
}

// The events that a failed partition has not handled yet are not marked as a replay, even
// if other events are replayed at the same time.
func TestReplayPassesAFailedPartition(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		w.append("a", "b")
		w.catchUp("a@0", "b@1")
		w.fail["a"] = errors.New("broken")
		w.append("a", "b", "a")
		w.catchUp("b@3")
		_, err := w.store.ReplayObserver(t.Context(), eventlog.ReplayObserver{Key: w.key, From: 0})
		require.NoError(t, err)
		delete(w.fail, "a")
		w.catchUp("a@0 again", "b@1 again", "b@3 again")
		w.clock.move(time.Second)
		w.catchUp("a@2", "a@4")
	})
}

func TestHandlerThatPanicsOrEndsItsGoroutineFails(t *testing.T) {
	for name, f := range map[string]func(){
		"panic": func() { panic("x") }, "goexit": runtime.Goexit, "nil error": func() { panic(error(nil)) },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newWorld(t)
				w.append("a", "b")
				o := w.observer(func(_ context.Context, d eventlog.Delivery) error {
					if d.Source == "a" {
						f()
					}
					return nil
				})
				require.NoError(t, o.CatchUp(t.Context()))
				assert.Equal(t, 1, w.partition("a").Attempts)
				assert.NotEmpty(t, w.partition("a").LastError)
				assert.Zero(t, w.partition("b"))
			})
		})
	}
}

// A holder that has lost its lease can't save any more.
func TestLateHolderIsRefused(t *testing.T) {
	w := newWorld(t)
	claim := eventlog.ClaimObserver{Key: w.key, Holder: "first", Lease: time.Second}
	first, err := w.store.ClaimObserver(t.Context(), claim)
	require.NoError(t, err)
	claim.Holder = "second"
	_, err = w.store.ClaimObserver(t.Context(), claim)
	var held *eventlog.ObserverHeldError
	require.ErrorAs(t, err, &held)
	w.clock.move(time.Second)
	second, err := w.store.ClaimObserver(t.Context(), claim)
	require.NoError(t, err)
	assert.Equal(t, first.Fence+1, second.Fence)
	_, err = w.store.SaveObserver(t.Context(), eventlog.SaveObserver{Key: w.key, Fence: first.Fence, Next: 9})
	var stale *eventlog.StaleObserverError
	require.ErrorAs(t, err, &stale)
	_, err = w.store.SaveObserver(t.Context(), eventlog.SaveObserver{Key: w.key, Fence: second.Fence})
	require.NoError(t, err)
}

func TestStoppedRunnerSavesWhatItHasDone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		w.append("a", "b", "c")
		ctx, cancel := context.WithCancel(t.Context())
		o := w.observer(func(_ context.Context, d eventlog.Delivery) error {
			if d.Number == 1 {
				cancel()
				return ctx.Err()
			}
			return nil
		}, func(o *eventlog.ObserverOptions) { o.PageSize = 10 })
		require.ErrorIs(t, o.Run(ctx), context.Canceled)
		state, err := w.store.ReadObserver(t.Context(), w.key)
		require.NoError(t, err)
		assert.EqualValues(t, 1, state.Next)
		assert.Empty(t, state.Holder, "the claim is given back")
		assert.Zero(t, w.partition("b"), "to be stopped is no failure")
	})
}

func TestFollowWaitsForMore(t *testing.T) {
	w := newWorld(t)
	w.append("a")
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var numbers []uint64
	var last error
	for e, err := range eventlog.NewClient(w.store, shop).Follow(ctx, 0, eventlog.Filter{}) {
		if err != nil {
			last = err
			break
		}
		numbers = append(numbers, e.Number)
		switch e.Number {
		case 0:
			go w.append("b")
		case 1:
			cancel()
		}
	}
	require.ErrorIs(t, last, context.Canceled)
	assert.Equal(t, []uint64{0, 1}, numbers)
}

// An idle runner notices a replay long before its lease expires.
func TestIdleRunnerNoticesAReplay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		w.append("a")
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		deliveries := make(chan eventlog.Delivery, 2)
		o := w.observer(func(_ context.Context, d eventlog.Delivery) error { deliveries <- d; return nil },
			func(o *eventlog.ObserverOptions) { o.Lease = eventlog.MaxLease })
		ended := make(chan error, 1)
		go func() { ended <- o.Run(ctx) }()
		assert.False(t, (<-deliveries).Replay)
		for state := (eventlog.ObserverState{}); state.Next == 0; { // it is idle once the cursor is saved
			var err error
			state, err = w.store.ReadObserver(t.Context(), w.key)
			require.NoError(t, err)
			time.Sleep(time.Millisecond)
		}
		_, err := w.store.ReplayObserver(t.Context(), eventlog.ReplayObserver{Key: w.key})
		require.NoError(t, err)
		select {
		case d := <-deliveries:
			assert.True(t, d.Replay)
		case <-ctx.Done():
			t.Fatal("the replay was not noticed")
		}
		cancel()
		require.ErrorIs(t, <-ended, context.Canceled)
	})
}

func TestReplayOfAQuarantinedPartitionKeepsIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		w.fail["a"] = errors.New("broken")
		w.append("a", "a")
		w.catchUp()
		for range eventlog.MaxRetries {
			w.clock.move(eventlog.LongestRetry)
			w.catchUp()
		}
		require.True(t, w.partition("a").Quarantined)
		_, err := w.store.ReplayObserver(t.Context(), eventlog.ReplayObserver{Key: w.key, Source: "a"})
		require.NoError(t, err)
		assert.True(t, w.partition("a").Quarantined)
		assert.NotEmpty(t, w.partition("a").LastError)
	})
}

// A replay of all events in which it fails at an earlier event doesn't end it either.
func TestFailureInAReplayKeepsTheQuarantine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		w.append("a")
		w.catchUp("a@0")
		w.fail["a"] = errors.New("broken")
		w.append("a")
		w.catchUp()
		for range eventlog.MaxRetries {
			w.clock.move(eventlog.LongestRetry)
			w.catchUp()
		}
		require.True(t, w.partition("a").Quarantined)
		_, err := w.store.ReplayObserver(t.Context(), eventlog.ReplayObserver{Key: w.key})
		require.NoError(t, err)
		w.catchUp()
		assert.EqualValues(t, 0, w.partition("a").From)
		assert.True(t, w.partition("a").Quarantined)
		_, err = w.store.RetryPartition(t.Context(), eventlog.RetryPartition{Key: w.key, Source: "a", Operator: "ops"})
		require.NoError(t, err)
		delete(w.fail, "a")
		w.catchUp("a@0 again", "a@1")
	})
}

// A failed partition can fail at an earlier event during a replay. The events in between
// were handled before, so they are marked as a replay. The retries are counted from 0.
func TestFailureInAReplayKeepsTheMark(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		w.append("a", "a", "a")
		w.catchUp("a@0", "a@1", "a@2")
		w.fail["a"] = errors.New("broken")
		w.append("a", "a")
		w.catchUp()
		for range eventlog.MaxRetries - 1 {
			w.clock.move(eventlog.LongestRetry)
			w.catchUp()
		}
		require.Equal(t, eventlog.MaxRetries, w.partition("a").Attempts)
		_, err := w.store.ReplayObserver(t.Context(), eventlog.ReplayObserver{Key: w.key})
		require.NoError(t, err)
		w.catchUp()
		p := w.partition("a")
		assert.Equal(t, 1, p.Attempts)
		assert.False(t, p.Quarantined)
		delete(w.fail, "a")
		w.clock.move(time.Second)
		w.catchUp("a@0 again", "a@1 again", "a@2 again", "a@3", "a@4")
	})
}

// Events that the observer's filter excludes are not delivered, even in a replay of their
// source.
func TestReplayOfASourceKeepsTheFilter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		w.append("mine", "other")
		var seen []string
		o := w.observer(func(_ context.Context, d eventlog.Delivery) error { seen = append(seen, d.Source); return nil },
			func(o *eventlog.ObserverOptions) { o.Filter.Source = "mine" })
		require.NoError(t, o.CatchUp(t.Context()))
		_, err := w.store.ReplayObserver(t.Context(), eventlog.ReplayObserver{Key: w.key, Source: "other"})
		require.NoError(t, err)
		require.NoError(t, o.CatchUp(t.Context()))
		assert.Equal(t, []string{"mine"}, seen)
		assert.Zero(t, w.partition("other"))
	})
}

func TestNilContextIsRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		o := w.observer(w.handle)
		require.ErrorIs(t, o.Run(nil), countersign.ErrMalformed)     //nolint:staticcheck // on purpose
		require.ErrorIs(t, o.CatchUp(nil), countersign.ErrMalformed) //nolint:staticcheck // on purpose
	})
}

// A partition that has handled more than the replay fails in the replay. What the runner has read
// of it before must not hide the events in between.
func TestFailureInAReplayHidesNoEvents(t *testing.T) {
	virtually(t, func(t *testing.T, w *world) {
		w.append("a", "b", "a", "b")
		w.catchUp("a@0", "b@1", "a@2", "b@3")
		for _, r := range []eventlog.ReplayObserver{{Source: "a", From: 4}, {Source: "b", From: 4}, {}} {
			r.Key = w.key
			_, err := w.store.ReplayObserver(t.Context(), r)
			require.NoError(t, err)
		}
		w.seen = nil
		w.fail["b"] = errors.New("broken")
		stop := w.run(w.observer(func(ctx context.Context, d eventlog.Delivery) error {
			if d.Source == "a" {
				time.Sleep(10 * time.Millisecond)
			}
			return w.handle(ctx, d)
		}, concurrent))
		time.Sleep(500 * time.Millisecond)
		w.mu.Lock()
		delete(w.fail, "b")
		w.mu.Unlock()
		time.Sleep(time.Minute)
		require.ErrorIs(t, stop(), context.Canceled)
		assert.Equal(t, []string{"a@0 again", "a@2 again", "b@1 again", "b@3 again"}, w.seen)
	})
}

// After a restore, a runner can still have events of a partition that are gone.
func TestPartitionCannotPassTheSequence(t *testing.T) {
	w := newWorld(t)
	w.append("a", "b")
	state, err := w.store.ClaimObserver(t.Context(), eventlog.ClaimObserver{Key: w.key, Holder: "runner"})
	require.NoError(t, err)
	save := eventlog.SaveObserver{Key: w.key, Fence: state.Fence, Partitions: []eventlog.PartitionProgress{{Source: "a", From: 3}}}
	_, err = w.store.SaveObserver(t.Context(), save)
	var ahead *eventlog.AheadError
	require.ErrorAs(t, err, &ahead)
	assert.Equal(t, eventlog.AheadError{Sequence: shop, From: 3, Next: 2}, *ahead)
	save.Partitions[0].From = 2
	_, err = w.store.SaveObserver(t.Context(), save)
	require.NoError(t, err)
}
