package ack_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// slowCall takes a time, unless its context ends.
func (c *callTest) slowCall(ctx context.Context, job occurrence.Claimed, name string, takes time.Duration, done *atomic.Int64) error {
	_, err := ack.Call(ctx, c.db, job, name, func(ctx context.Context, _ string) (int, error) {
		select {
		case <-time.After(takes):
			return int(done.Add(1)), nil
		case <-ctx.Done():
			return 0, ctx.Err()
		}
	}, nil)
	return err
}

// inGroup runs functions as errgroup does: a few at a time, and the first error cancels the others.
func inGroup(ctx context.Context, atOnce int, functions ...func(ctx context.Context) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	places := make(chan struct{}, atOnce)
	var group sync.WaitGroup
	for _, f := range functions {
		places <- struct{}{}
		group.Go(func() {
			defer func() { <-places }()
			if err := f(ctx); err != nil {
				cancel(err)
			}
		})
	}
	group.Wait()
	return context.Cause(ctx)
}

func TestStoppingWorkerBeginsNoCallAndCutsNoneOff(t *testing.T) {
	for _, atOnce := range []int{1, 3} {
		synctest.Test(t, func(t *testing.T) {
			c := newCallTest(t, 1, nil)
			var done atomic.Int64
			handler := func(ctx context.Context, job occurrence.Claimed) error {
				var payouts []func(context.Context) error
				for i := range 8 {
					payouts = append(payouts, func(ctx context.Context) error {
						return c.slowCall(ctx, job, fmt.Sprint("pay-", i), time.Duration(6+i%3)*time.Second, &done)
					})
				}
				return occurrence.Never(inGroup(ctx, atOnce, payouts...))
			}
			w := occurrence.NewWorker(c.db, countersign.DefaultScope(), occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)})
			w.Handle(c.job.Trigger(), handler)
			running, stop := context.WithTimeout(t.Context(), time.Second)
			defer stop()
			require.ErrorIs(t, w.Run(running), context.DeadlineExceeded)
			assert.EqualValues(t, atOnce, done.Load())

			o := c.after(0, handler)
			assert.Equal(t, occurrence.Completed, o.State, o.LastError)
			assert.Equal(t, 1, o.Attempt)
			assert.EqualValues(t, 8, done.Load())
		})
	}
}

func TestJobWaitsForAStepThatItsHandlerHasForgotten(t *testing.T) {
	for name, test := range map[string]struct {
		answer error
		want   occurrence.State
	}{
		"a result": {nil, occurrence.Completed},
		"an error": {ack.NotDone(errBankIsAway), occurrence.Waiting},
		"a doubt":  {errNoAnswer, occurrence.Waiting},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCallTest(t, 3, nil)
				begun := make(chan struct{})
				c.answer = func() error {
					close(begun)
					time.Sleep(time.Minute)
					return test.answer
				}
				o := c.after(0, func(ctx context.Context, job occurrence.Claimed) error {
					go func() { _ = c.pay(ctx, job) }()
					<-begun
					return nil
				})
				assert.Equal(t, test.want, o.State)
				_, isDone, _ := occurrence.StepResult[bankPayment](o, "charge")
				assert.Equal(t, test.answer == nil, isDone)
			})
		})
	}
}

func TestJobCannotBeCompletedBesideAStep(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCallTest(t, 3, nil)
		var done atomic.Int64
		handler := func(ctx context.Context, job occurrence.Claimed) error {
			go func() { _ = c.slowCall(ctx, job, "charge", time.Minute, &done) }()
			time.Sleep(time.Second)
			return c.db.InTx(ctx, func(ctx context.Context, tx *memory.Tx) error { return job.Complete(ctx, tx) })
		}
		o := c.after(0, handler)
		assert.Equal(t, occurrence.Waiting, o.State)
		assert.Contains(t, o.LastError, "still running")
		assert.Equal(t, occurrence.Completed, c.after(time.Hour, handler).State)
		assert.EqualValues(t, 1, done.Load())
	})
}

func TestHandlerCanCancelAStepThatItNoLongerNeeds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCallTest(t, 1, nil)
		o := c.after(0, func(ctx context.Context, job occurrence.Claimed) error {
			ctx, cancel := context.WithCancel(ctx)
			defer cancel()
			go func() {
				_, _ = occurrence.Step(ctx, c.db, job, "slow quote", func(ctx context.Context, _ string) (int, error) {
					<-ctx.Done()
					time.Sleep(time.Second)
					return 0, ctx.Err()
				})
			}()
			time.Sleep(time.Second)
			return nil
		})
		assert.Equal(t, occurrence.Completed, o.State, o.LastError)
	})
}

func TestNothingBeginsBesideACallThatIsNotAskedFor(t *testing.T) {
	var done atomic.Int64
	mustNotRun := func(context.Context, string) (int, error) { return int(done.Add(1)), nil }
	for name, deployed := range map[string]func(ctx context.Context, c *callTest, job occurrence.Claimed){
		"a renamed call": func(ctx context.Context, c *callTest, job occurrence.Claimed) {
			_, _ = ack.Call(ctx, c.db, job, "charge-card", mustNotRun, nil)
		},
		"a step": func(ctx context.Context, c *callTest, job occurrence.Claimed) {
			_, _ = occurrence.Step(ctx, c.db, job, "ship", mustNotRun)
		},
		"a transaction": func(ctx context.Context, c *callTest, job occurrence.Claimed) {
			_, _ = occurrence.StepTx(ctx, c.db, job, "book", func(ctx context.Context, _ *memory.Tx) (int, error) { return mustNotRun(ctx, "") })
		},
		"a sleep": func(ctx context.Context, c *callTest, job occurrence.Claimed) {
			_ = occurrence.Sleep(ctx, c.db, job, "wait", 1000*time.Hour)
		},
		"a completion": func(ctx context.Context, c *callTest, job occurrence.Claimed) {
			_ = c.db.InTx(ctx, func(ctx context.Context, tx *memory.Tx) error { return job.Complete(ctx, tx) })
		},
		"no step": func(context.Context, *callTest, occurrence.Claimed) {},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCallTest(t, 1, errNoAnswer)
				c.expect(c.after(0, c.pay), occurrence.Waiting, 0, 1)
				for range 3 {
					o := c.after(time.Hour, func(ctx context.Context, job occurrence.Claimed) error {
						deployed(ctx, c, job)
						return nil
					})
					c.expect(o, occurrence.Waiting, 0, 1)
					assert.NotZero(t, o.HeldSince)
					assert.Contains(t, o.LastError, `"charge"`)
				}
				assert.Zero(t, done.Load())
				require.NoError(t, c.decide(ops.Found, "ch_1"))
				c.expect(c.after(0, c.pay), occurrence.Completed, 1, 1)
			})
		})
	}
}

func TestParallelStepsGoOnAfterTheLookUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCallTest(t, 1, errNoAnswer)
		c.expect(c.after(0, c.pay), occurrence.Waiting, 0, 1)
		var done atomic.Int64
		c.lookUp = func(context.Context, string) (bankPayment, bool, error) {
			time.Sleep(10 * time.Second)
			assert.Zero(t, done.Load(), "a call has begun during the doubt")
			return wholePayment, true, nil
		}
		o := c.after(time.Hour, func(ctx context.Context, job occurrence.Claimed) error {
			return inGroup(ctx, 2,
				func(ctx context.Context) error { return c.slowCall(ctx, job, "ship", time.Millisecond, &done) },
				func(ctx context.Context) error {
					time.Sleep(100 * time.Millisecond)
					return c.pay(ctx, job)
				})
		})
		c.expect(o, occurrence.Completed, 1, 1)
		assert.EqualValues(t, 2, o.Epoch)
		assert.EqualValues(t, 1, done.Load())
	})
}

func TestCallBehindAFailedStepIsStillLookedUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCallTest(t, 1, errNoAnswer)
		tries := 0
		handler := func(ctx context.Context, job occurrence.Claimed) error {
			_, _ = occurrence.Step(ctx, c.db, job, "optional", func(context.Context, string) (int, error) {
				tries++
				return 0, errors.New("no luck")
			})
			return c.pay(ctx, job)
		}
		c.expect(c.after(0, handler), occurrence.Waiting, 0, 1)
		c.expect(c.after(time.Hour, handler), occurrence.Waiting, 0, 1)
		assert.Equal(t, 1, tries)
		c.lookUp = finding(true, nil)
		c.expect(c.after(time.Hour, handler), occurrence.Completed, 1, 1)
	})
}

func TestSlowBranchReachesItsCallInTheEnd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCallTest(t, 1, errNoAnswer)
		c.expect(c.after(0, c.pay), occurrence.Waiting, 0, 1)
		c.lookUp = finding(true, nil)
		var done atomic.Int64
		var o occurrence.Occurrence
		for range 4 {
			o = c.after(time.Hour, func(ctx context.Context, job occurrence.Claimed) error {
				return inGroup(ctx, 2,
					func(ctx context.Context) error { return c.slowCall(ctx, job, "ship", time.Millisecond, &done) },
					func(ctx context.Context) error {
						time.Sleep(5 * time.Second)
						return c.pay(ctx, job)
					})
			})
		}
		c.expect(o, occurrence.Completed, 1, 1)
	})
}

func TestWrappedQueueCompletesNoJobBesideACallInDoubt(t *testing.T) {
	c := newCallTest(t, 1, errNoAnswer)
	c.after(0, c.pay)
	c.database.Advance(time.Hour)
	w := occurrence.NewWorker(struct{ occurrence.Queue }{c.db}, countersign.DefaultScope(), occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)})
	w.Handle(c.job.Trigger(), func(context.Context, occurrence.Claimed) error { return nil })
	handled, err := w.RunDue(t.Context())
	require.NoError(t, err)
	assert.Len(t, handled.Postponed, 1)
}
