package retention_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// shaky fails sometimes, and counts its calls.
type shaky struct {
	retention.Store
	calls atomic.Int64
	fail  func(call int) error
}

func (s *shaky) Prune(ctx context.Context, p retention.Policy) (retention.Pruned, error) {
	if err := s.fail(int(s.calls.Add(1))); err != nil {
		return retention.Pruned{}, err
	}
	return s.Store.Prune(ctx, p)
}

func answer(t *testing.T, db *memory.Store, id int) error {
	t.Helper()
	_, err := once.Do(t.Context(), db, once.Message{Handler: "h", ID: fmt.Sprint(id), PublishedAt: time.Now()}, func(context.Context, *memory.Tx) (int, error) { return id, nil })
	return err
}

func count(t *testing.T, db *memory.Store, until int) (left int) {
	t.Helper()
	for id := range until {
		a, err := db.ReadAnswer(t.Context(), "h", fmt.Sprint(id))
		require.NoError(t, err)
		if a != nil {
			left++
		}
	}
	return left
}

// Run keeps a store at the size of its policy, whatever fails, and rests between its passes.
func TestRunKeepsTheStoreSmall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		s := &shaky{Store: db, fail: func(call int) error {
			if call%7 == 0 {
				return countersign.ErrRetryable
			}
			return nil
		}}
		ctx, stop := context.WithCancel(t.Context())
		done := make(chan error, 1)
		go func() { done <- retention.Run(ctx, s, retention.Policy{Answers: time.Hour}, nil) }()
		const messages = 600
		for id := range messages { // one in a minute
			require.NoError(t, answer(t, db, id))
			time.Sleep(time.Minute)
		}
		left := count(t, db, messages)
		assert.GreaterOrEqual(t, left, 59)
		assert.LessOrEqual(t, left, 60+60/4)
		assert.Less(t, s.calls.Load(), int64(10*60*8), "it must not look at the store all the time")
		stop()
		require.ErrorIs(t, <-done, context.Canceled)
	})
}

// slow needs a second for each step, and 100 steps for a pass.
type slow struct{ steps atomic.Int64 }

func (s *slow) Prune(context.Context, retention.Policy) (retention.Pruned, error) {
	time.Sleep(time.Second)
	n := s.steps.Add(1)
	return retention.Pruned{Pass: 1 + (n-1)/100, Ends: n%100 == 0}, nil
}

// Several processes look at the records as often as one.
func TestRunsShareTheWork(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const day = 24 * time.Hour
		ctx, stop := context.WithTimeout(t.Context(), 100*day)
		defer stop()
		var all sync.WaitGroup
		s := &slow{}
		for range 10 {
			all.Go(func() { _ = retention.Run(ctx, s, retention.Policy{Answers: 16 * day}, nil) })
		}
		all.Wait()
		passes := s.steps.Load() / 100
		assert.GreaterOrEqual(t, passes, int64(95))
		assert.LessOrEqual(t, passes, int64(120))
	})
}

// A pass that is late does not pause: otherwise a busy store would grow without a limit.
func TestRunCatchesUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, stop := context.WithTimeout(t.Context(), 1000*time.Second)
		defer stop()
		s := &slow{}
		require.ErrorIs(t, retention.Run(ctx, s, retention.Policy{Answers: 80 * time.Second}, nil), context.DeadlineExceeded)
		assert.Greater(t, s.steps.Load(), int64(800))
	})
}

func TestRunEndsWithAClosedStore(t *testing.T) {
	db := memory.New()
	require.NoError(t, db.Close())
	require.ErrorIs(t, retention.Run(t.Context(), db, retention.Policy{}, nil), countersign.ErrClosed)
	require.ErrorIs(t, retention.Run(t.Context(), db, retention.Policy{Jobs: -1}, nil), countersign.ErrMalformed)
}

// A pass that somebody else has begun is ended, and then all records are looked at once.
func TestPruneAllLooksAtEverything(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		for id := range 50 {
			require.NoError(t, answer(t, db, id))
		}
		policy := retention.Policy{Answers: time.Hour}
		for range 3 { // the answers are behind this pass already
			_, err := db.Prune(t.Context(), policy)
			require.NoError(t, err)
		}
		time.Sleep(2 * time.Hour)
		lost := true
		s := &shaky{Store: db, fail: func(int) error {
			if lost = !lost; lost {
				return &retention.UnknownOutcomeError{Err: errors.New("the reply was lost")}
			}
			return nil
		}}
		pruned, err := retention.PruneAll(t.Context(), s, policy, nil)
		require.NoError(t, err)
		assert.Equal(t, 50, pruned.Answers)
		assert.Zero(t, count(t, db, 50))
	})
}

// A caller whose age is the time since a fixed date has another policy in each call, and still gets through a pass.
func TestPassEndsWithADriftingPolicy(t *testing.T) {
	db := memory.New()
	for n := range 20 {
		step, err := db.Prune(t.Context(), retention.Policy{Answers: 24*time.Hour + time.Duration(n)*time.Second})
		require.NoError(t, err)
		if step.Ends {
			return
		}
	}
	t.Fatal("the pass does not end")
}

func TestTimesWithoutAUnitAreRefused(t *testing.T) {
	db := memory.New()
	require.NoError(t, answer(t, db, 0))
	for _, d := range []time.Duration{2, 30, time.Millisecond - 1} {
		for _, p := range []retention.Policy{{Answers: d}, {Inbox: d}, {Jobs: d}, {Effects: d}} {
			_, err := db.Prune(t.Context(), p)
			require.ErrorIs(t, err, countersign.ErrMalformed, "%+v", p)
			_, err = retention.PruneAll(t.Context(), db, p, nil)
			require.ErrorContains(t, err, "unit")
			require.ErrorIs(t, retention.Run(t.Context(), db, p, nil), countersign.ErrMalformed)
		}
	}
	_, err := db.PruneOccurrences(t.Context(), occurrence.PruneOccurrences{Scope: countersign.DefaultScope(), State: occurrence.Completed, Age: 30})
	require.ErrorIs(t, err, countersign.ErrMalformed)
	assert.Equal(t, 1, count(t, db, 1))
	for _, d := range []time.Duration{0, time.Nanosecond, time.Millisecond} {
		assert.NoError(t, retention.Policy{Answers: d, Inbox: d, Jobs: d, Effects: d}.Check())
	}
}
