package occurrence_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"os"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/testing/harness/adapter"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/trigger"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var scope = countersign.Application("shop")

// newQueue returns a queue with the trigger "send", which allows many leases.
func newQueue(t *testing.T) *memory.Store {
	t.Helper()
	db := memory.New()
	_, err := db.RegisterTriggers(t.Context(), trigger.RegisterTriggers{EventStore: "shop", Triggers: []trigger.Trigger{{ID: "send", Schema: []byte("true")}}})
	require.NoError(t, err)
	_, err = db.ConfigureTrigger(t.Context(), occurrence.ConfigureTrigger{Scope: scope, Trigger: "send", LiveLeases: 1000, AttemptLimit: 3})
	require.NoError(t, err)
	return db
}

func record(t *testing.T, db occurrence.Queue, ids ...any) {
	t.Helper()
	for _, id := range ids {
		_, err := occurrence.NewClient(db, scope).Record(t.Context(), occurrence.Record{Trigger: "send", IdempotencyID: fmt.Sprint(id), Payload: fmt.Append(nil, `{"id":"`, id, `"}`)})
		require.NoError(t, err)
	}
}

func read(t *testing.T, db occurrence.Queue, id any) occurrence.Occurrence {
	t.Helper()
	o, err := occurrence.NewClient(db, scope).Read(t.Context(), "send", fmt.Sprint(id))
	require.NoError(t, err)
	return o
}

// during runs a worker while f runs, and returns the worker's error.
func during(t *testing.T, w *occurrence.Worker, f func()) error {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- w.Run(ctx) }()
	f()
	cancel()
	return <-ended
}

// Whatever a handler does, its outcome is stored, and its place is free again.
func TestOutcomesOfHandlers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := newQueue(t)
		var attempts sync.Map
		early, release := 0, make(chan struct{})
		defer close(release)
		outcomes := map[string]func(n int) error{
			"done":    func(int) error { return nil },
			"fails":   func(n int) error { return fmt.Errorf("attempt %d", n) },
			"second":  func(n int) error { return []error{nil, errors.New("once"), nil}[n] },
			"panics":  func(int) error { panic("x") },
			"nil":     func(int) error { panic(error(nil)) },
			"goexit":  func(int) error { runtime.Goexit(); return nil },
			"never":   func(int) error { return fmt.Errorf("wrapped: %w", occurrence.Never(errors.New("no such order"))) },
			"typed":   func(int) error { var e *countersign.MalformedError; return e },
			"unwrap":  func(int) error { var e *os.PathError; return e }, // its Unwrap panics
			"blocks":  func(int) error { <-release; return nil },
			"not yet": func(int) error { return nil },
		}
		w := occurrence.NewWorker(db, scope, occurrence.WorkerOptions{Concurrency: 2, Timeout: time.Minute})
		type payload struct{ ID string }
		occurrence.Handle(w, "send", func(_ context.Context, p payload, _ occurrence.Claimed) error {
			n, _ := attempts.LoadOrStore(p.ID, new(atomic.Int32))
			if p.ID == "not yet" && early < 5 {
				early++
				return occurrence.NotYet(time.Minute, errors.New("the payment has not arrived"))
			}
			return outcomes[p.ID](int(n.(*atomic.Int32).Add(1)))
		})
		for _, id := range slices.Sorted(maps.Keys(outcomes)) {
			record(t, db, id)
		}
		err := during(t, w, func() { time.Sleep(time.Hour) })
		require.ErrorIs(t, err, context.Canceled)
		for id, want := range map[string]struct {
			state   occurrence.State
			attempt int
			text    string
		}{
			"done": {occurrence.Completed, 1, ""}, "fails": {occurrence.Quarantined, 3, "attempt 3"}, "second": {occurrence.Completed, 2, "once"},
			"panics": {occurrence.Quarantined, 3, "panic: x"}, "nil": {occurrence.Quarantined, 3, "panic"}, "goexit": {occurrence.Quarantined, 3, "goroutine"},
			"never": {occurrence.Quarantined, 1, "no such order"}, "typed": {occurrence.Quarantined, 3, "nil"}, "blocks": {occurrence.Quarantined, 3, "did not return"}, "unwrap": {occurrence.Quarantined, 3, "panic"},
			"not yet": {occurrence.Completed, 1, ""},
		} {
			o := read(t, db, id)
			assert.Equal(t, want.state, o.State, id)
			assert.Equal(t, want.attempt, o.Attempt, id)
			assert.Contains(t, o.LastError, want.text, id)
		}
	})
}

// A worker that stops starts nothing more, waits for its handlers, gives back what it has interrupted
// without charging an attempt, and names what does not return.
func TestWorkerStops(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := newQueue(t)
		release := make(chan struct{})
		defer close(release)
		w := occurrence.NewWorker(db, scope, occurrence.WorkerOptions{Concurrency: 4, StopTimeout: 2 * time.Second})
		w.Handle("send", func(ctx context.Context, o occurrence.Claimed) error {
			switch o.IdempotencyID {
			case "quick":
				time.Sleep(time.Second)
				return nil
			case "patient":
				<-ctx.Done()
				return ctx.Err()
			case "hopeless":
				<-ctx.Done()
				return occurrence.Never(ctx.Err())
			}
			<-release
			return nil
		})
		record(t, db, "quick", "patient", "hopeless", "stubborn", "behind")
		var stopped time.Time
		err := during(t, w, func() {
			synctest.Wait()
			stopped = time.Now()
		})
		assert.LessOrEqual(t, time.Since(stopped), 3*time.Second)
		var overrun *occurrence.OverrunError
		if assert.ErrorAs(t, err, &overrun) && assert.Len(t, overrun.Occurrences, 1) {
			assert.Equal(t, "stubborn", overrun.Occurrences[0].IdempotencyID)
		}
		assert.Equal(t, occurrence.Completed, read(t, db, "quick").State)
		assert.Equal(t, occurrence.Quarantined, read(t, db, "hopeless").State)
		for _, id := range []string{"patient", "behind"} {
			o := read(t, db, id)
			assert.Equal(t, occurrence.Waiting, o.State, id)
			assert.Zero(t, o.Attempt, id)
			assert.False(t, o.DueAt.After(time.Now()), id)
		}
	})
}

// A faulty queue loses some requests, or answers late.
type faulty struct {
	occurrence.Queue
	renew, complete func() error
	claimed         func(ctx context.Context)
}

func (f *faulty) ClaimOccurrences(ctx context.Context, r occurrence.ClaimOccurrences) ([]occurrence.Claimed, error) {
	all, err := f.Queue.ClaimOccurrences(ctx, r)
	if f.claimed != nil && len(all) > 0 {
		f.claimed(ctx)
	}
	return all, err
}

func (f *faulty) CompleteOccurrence(ctx context.Context, r occurrence.CompleteOccurrence) (occurrence.Settled, error) {
	if f.complete != nil {
		return occurrence.Settled{}, f.complete()
	}
	return f.Queue.CompleteOccurrence(ctx, r)
}

func (f *faulty) RenewLease(ctx context.Context, r occurrence.RenewLease) (occurrence.Settled, error) {
	if f.renew != nil {
		if err := f.renew(); err != nil {
			return occurrence.Settled{}, err
		}
	}
	return f.Queue.RenewLease(ctx, r)
}

// A handler is stopped before another worker can claim its occurrence, with the reason.
func TestHandlersEndWithTheirLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := newQueue(t)
		record(t, db, 1)
		failure := errors.New("no route to host")
		w := occurrence.NewWorker(&faulty{Queue: adapter.Of(db), renew: func() error { return failure }}, scope, occurrence.WorkerOptions{})
		began := time.Now()
		var checked atomic.Int32
		w.Handle("send", func(ctx context.Context, o occurrence.Claimed) error {
			<-ctx.Done()
			if o.Attempt == 1 {
				checked.Add(1)
				assert.Less(t, time.Since(began), occurrence.DefaultLease)
				assert.ErrorAs(t, context.Cause(ctx), new(*occurrence.LeaseExpiredError))
				assert.ErrorIs(t, context.Cause(ctx), failure)
			}
			return ctx.Err()
		})
		_ = during(t, w, func() { time.Sleep(time.Minute) })

		record(t, db, 2)
		w = occurrence.NewWorker(&faulty{Queue: adapter.Of(db), renew: func() error { return &occurrence.LeaseLostError{} }}, scope, occurrence.WorkerOptions{})
		w.Handle("send", func(ctx context.Context, o occurrence.Claimed) error {
			<-ctx.Done()
			if o.IdempotencyID == "2" && o.Attempt == 1 {
				checked.Add(1)
				assert.ErrorAs(t, context.Cause(ctx), new(*occurrence.LeaseLostError))
			}
			return ctx.Err()
		})
		_ = during(t, w, func() { time.Sleep(30 * time.Second) })
		assert.EqualValues(t, 2, checked.Load())
	})
}

// An occurrence whose handler could not begin was not tried.
func TestLateClaimsAreGivenBack(t *testing.T) {
	for name, claimed := range map[string]func(context.Context){
		"behind the lease": func(context.Context) { time.Sleep(occurrence.DefaultLease - time.Second) },
		"behind the stop":  func(ctx context.Context) { <-ctx.Done() },
	} {
		synctest.Test(t, func(t *testing.T) {
			db := newQueue(t)
			record(t, db, 1)
			lost := func() error { return &occurrence.LeaseLostError{} } // a renewal would let the handler begin after all
			w := occurrence.NewWorker(&faulty{Queue: adapter.Of(db), claimed: claimed, renew: lost}, scope, occurrence.WorkerOptions{})
			w.Handle("send", func(context.Context, occurrence.Claimed) error {
				t.Error("the handler has begun", name)
				return nil
			})
			_ = during(t, w, func() { time.Sleep(time.Hour) })
			o := read(t, db, 1)
			assert.Equal(t, occurrence.Waiting, o.State, name)
			assert.Zero(t, o.Attempt, name)
		})
	}
}

// If outcomes can't be stored, the worker still stops, and then asks nothing more.
func TestWorkerStopsWhileTheDatabaseIsAway(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := newQueue(t)
		record(t, db, 1)
		asked := 0
		w := occurrence.NewWorker(&faulty{Queue: adapter.Of(db), complete: func() error { asked++; return countersign.ErrRetryable }}, scope, occurrence.WorkerOptions{})
		w.Handle("send", func(context.Context, occurrence.Claimed) error { return nil })
		err := during(t, w, func() { time.Sleep(time.Second) })
		assert.ErrorIs(t, err, context.Canceled, "no handler goes on")
		synctest.Wait()
		before := asked
		assert.Positive(t, before)
		time.Sleep(time.Hour)
		assert.Equal(t, before, asked)
	})
}

// Long handlers keep their leases, and new work begins at once.
func TestLongHandlersAndWakeUps(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := newQueue(t)
		var began []time.Time
		w := occurrence.NewWorker(db, scope, occurrence.WorkerOptions{Timeout: math.MaxInt64, Concurrency: 1})
		w.Handle("send", func(_ context.Context, o occurrence.Claimed) error {
			began = append(began, time.Now())
			time.Sleep(30 * time.Minute)
			assert.Equal(t, 1, o.Attempt)
			return nil
		})
		start := time.Now()
		_ = during(t, w, func() {
			time.Sleep(10 * time.Minute)
			record(t, db, 1)
			time.Sleep(10 * time.Minute)
			record(t, db, 2)
			time.Sleep(time.Hour)
		})
		require.Len(t, began, 2)
		assert.Equal(t, 10*time.Minute, began[0].Sub(start))
		assert.Equal(t, 40*time.Minute, began[1].Sub(start))
	})
}

func TestMistakesOfWorkers(t *testing.T) {
	db := newQueue(t)
	nothing := func(context.Context, occurrence.Claimed) error { return nil }
	for name, w := range map[string]*occurrence.Worker{
		"nil": nil, "zero": {}, "no queue": occurrence.NewWorker(nil, scope, occurrence.WorkerOptions{}), "no handler": occurrence.NewWorker(db, scope, occurrence.WorkerOptions{}),
		"negative": occurrence.NewWorker(db, scope, occurrence.WorkerOptions{Concurrency: -1}), "two scopes": occurrence.NewWorker(db, countersign.Scope{EventStore: "a", Namespace: "b", Application: true}, occurrence.WorkerOptions{}),
		"nil handler": occurrence.NewWorker(db, scope, occurrence.WorkerOptions{}), "short lease": occurrence.NewWorker(db, scope, occurrence.WorkerOptions{Lease: time.Millisecond}),
		"middleware": occurrence.NewWorker(db, scope, occurrence.WorkerOptions{Middleware: []func(occurrence.Handler) occurrence.Handler{func(occurrence.Handler) occurrence.Handler { return nil }}}),
		"bad id":     occurrence.NewWorker(db, scope, occurrence.WorkerOptions{ID: "\xff"}),
	} {
		if name == "nil handler" {
			occurrence.Handle[int](w, "send", nil)
		}
		if name != "no handler" {
			w.Handle("send", nothing)
		}
		assert.ErrorIs(t, w.Run(t.Context()), countersign.ErrMalformed, name)
	}
	w := occurrence.NewWorker(db, scope, occurrence.WorkerOptions{})
	w.Handle("send", nothing)
	require.NoError(t, db.Close())
	assert.ErrorIs(t, w.Run(t.Context()), countersign.ErrClosed)
}

// Middleware runs in its order, outside of any transaction. The outcome is stored at once: it does
// not wait for other handlers to fill a batch.
func TestMiddlewareAndPromptCompletion(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := newQueue(t)
		type path struct{}
		through := func(name string) func(occurrence.Handler) occurrence.Handler {
			return func(next occurrence.Handler) occurrence.Handler {
				return func(ctx context.Context, o occurrence.Claimed) error {
					before, _ := ctx.Value(path{}).(string)
					return next(context.WithValue(ctx, path{}, before+name), o)
				}
			}
		}
		w := occurrence.NewWorker(db, scope, occurrence.WorkerOptions{Middleware: []func(occurrence.Handler) occurrence.Handler{through("a"), through("b")}})
		w.Handle("send", func(ctx context.Context, o occurrence.Claimed) error {
			assert.Equal(t, "ab", ctx.Value(path{}))
			assert.NoError(t, db.InTx(ctx, func(context.Context, *memory.Tx) error { return nil }), "this store has one transaction at a time")
			if o.IdempotencyID == "slow" {
				time.Sleep(time.Second)
			}
			return nil
		})
		record(t, db, "slow", "quick")
		_ = during(t, w, func() {
			time.Sleep(50 * time.Millisecond)
			assert.Equal(t, occurrence.Completed, read(t, db, "quick").State)
			assert.Equal(t, occurrence.InProgress, read(t, db, "slow").State)
		})
	})
}

// A job can't be postponed for ever.
func TestPostponementsAreLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := newQueue(t)
		var calls atomic.Int64
		w := occurrence.NewWorker(db, scope, occurrence.WorkerOptions{})
		w.Handle("send", func(context.Context, occurrence.Claimed) error {
			calls.Add(1)
			return occurrence.NotYet(time.Second, nil)
		})
		record(t, db, 1)
		_ = during(t, w, func() { time.Sleep(time.Hour) })
		assert.EqualValues(t, occurrence.MaxPostponements+3, calls.Load())
		assert.Equal(t, occurrence.Quarantined, read(t, db, 1).State)
	})
}

// overtaken is a store in which another process registers a strict schema just before this one.
type overtaken struct{ *memory.Store }

func (s overtaken) RegisterTriggers(ctx context.Context, req trigger.RegisterTriggers) (trigger.Registered, error) {
	strict := []trigger.Trigger{{ID: req.Triggers[0].ID, Schema: []byte(`{"type":"object"}`)}}
	if res, err := s.Store.RegisterTriggers(ctx, trigger.RegisterTriggers{EventStore: req.EventStore, Triggers: strict}); err != nil {
		return res, err
	}
	return s.Store.RegisterTriggers(ctx, req)
}

func TestDefaultSchemaReplacesNoOther(t *testing.T) {
	var invalid *occurrence.PayloadInvalidError
	assert.ErrorAs(t, occurrence.RecordFollowUp(t.Context(), overtaken{memory.New()}, "send", "1", "no object"), &invalid)
}
