package flow_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestFinalErrorIsTheSameInEveryRun(t *testing.T) {
	errOther := flow.NewError("other")
	for name, final := range map[string]error{
		"wrapped": fmt.Errorf("card 42: %w", errDeclined),
		"joined":  errors.Join(io.EOF, errOther, errDeclined),
		"never":   occurrence.Never(errDeclined),
		"refused": once.Refuse(errDeclined),
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			w.start()
			var seen []string
			w.work(w.deploy(func(f *flow.Run, _ string) (string, error) {
				_, err := flow.Call(f, "card", failWith(final), w.find)
				seen = append(seen, fmt.Sprint(err, errors.Is(err, errDeclined), errors.Is(err, io.EOF)))
				if errors.Is(err, errDeclined) {
					_ = w.charge(f, "backup")
				}
				return "paid", flow.Sleep(f, "survey", day)
			}), day)
			w.requireResult("paid")
			w.requireBooked("backup")
			want := fmt.Sprint(final, true, false)
			require.Equal(t, []string{want, want}, seen)
		})
	}
}

func TestMarksOfOtherPackagesAreFinal(t *testing.T) {
	for _, mark := range []func(error) error{once.Refuse, occurrence.Never, ack.Never} {
		w := newWorld(t)
		w.start()
		w.work(w.deploy(func(f *flow.Run, _ string) (string, error) {
			return flow.Step(f, "ship", failWith(mark(errors.New("too heavy"))))
		}))
		_, err := w.result()
		require.EqualError(t, err, "too heavy")
		require.True(t, flow.IsFinal(err))
		require.NotErrorIs(t, err, errDeclined)
	}
}

func TestHandlerCannotActOnATemporaryError(t *testing.T) {
	w := newWorld(t)
	w.start()
	begin := w.Now()
	card := func(ctx context.Context, key string) (string, error) {
		if w.Now().Equal(begin) {
			return "", flow.NotDone("rate limit")
		}
		return w.book("card")(ctx, key)
	}
	worker := w.deploy(func(f *flow.Run, _ string) (string, error) {
		paid, err := flow.Call(f, "card", card, w.find)
		if err != nil {
			return flow.Call(f, "backup", w.book("backup"), w.find)
		}
		return paid, nil
	})
	w.work(worker)
	require.Contains(t, w.job().LastError, "rate limit")
	w.work(worker, time.Second)
	w.requireResult("card")
	w.requireBooked("card")
}

func TestEachStepHasItsOwnAttemptsAndOneKey(t *testing.T) {
	w := newWorld(t)
	w.start()
	tries := map[string]int{}
	flaky := func(_ context.Context, key string) (string, error) {
		if tries[key]++; tries[key] < 3 {
			return "", errors.New("down")
		}
		return key, nil
	}
	worker := w.deploy(func(f *flow.Run, _ string) (string, error) {
		for i := range 6 {
			_, _ = flow.Step(f, fmt.Sprint(i), flaky, flow.Attempts(3), flow.Backoff(func(int) time.Duration { return time.Hour }))
		}
		return "done", nil
	})
	require.Equal(t, 1, w.work(worker, 59*time.Minute), "the back-off holds")
	w.work(worker, times(12, time.Hour)...)
	w.requireResult("done")
	require.Len(t, tries, 6)
}

func TestStepWithoutAttemptsHoldsItsFlowUntilAnOperatorRetries(t *testing.T) {
	w := newWorld(t)
	w.start()
	calls := 0
	worker := w.deploy(func(f *flow.Run, _ string) (string, error) {
		_ = w.charge(f, "card")
		return flow.Step(f, "ship", func(context.Context, string) (string, error) {
			if calls++; calls < 4 {
				return "", errors.New("carrier is down")
			}
			return "parcel", nil
		}, flow.Attempts(2))
	})
	w.work(worker, times(occurrence.MaxPostponements+20, time.Hour)...)
	w.requireHeld(`step "ship" has used up its 2 attempts`, "carrier is down")
	require.Equal(t, 2, calls)

	w.retry()
	w.work(worker, time.Second)
	w.requireResult("parcel")
	w.requireBooked("card")
}

func TestOptionalStepFailsForGood(t *testing.T) {
	w := newWorld(t)
	w.start()
	w.work(w.deploy(func(f *flow.Run, _ string) (string, error) {
		_, err := flow.Step(f, "mail", failWith(errors.New("down")), flow.Attempts(2), flow.Optional)
		return fmt.Sprint(errors.Is(err, flow.ErrAttemptsUsedUp)), nil
	}), time.Second)
	w.requireResult("true")
}

func TestStepEndsAtItsTimeoutEvenIfItsFunctionDoesNot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		w.start()
		stuck := make(chan struct{})
		worker, log := w.deployWithLog(func(f *flow.Run, _ string) (string, error) {
			return flow.Step(f, "ship", func(context.Context, string) (string, error) {
				<-stuck
				return "late", nil
			}, flow.Timeout(time.Second), flow.Attempts(1))
		})
		w.work(worker)
		time.Sleep(time.Second)
		close(stuck)
		synctest.Wait()
		w.requireHeld("did not return in time after its context had ended: raise its Timeout of 1s")
		assert.Regexp(t, "succeeded too late.*Timeout of 1s", log.String())
	})
}

func TestRunIsNotLimitedByTheWorkersTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		w.start()
		runs := w.work(w.deploy(func(f *flow.Run, _ string) (string, error) {
			for i := range 5 {
				_, _ = flow.Step(f, fmt.Sprint(i), func(ctx context.Context, _ string) (int, error) {
					time.Sleep(4 * time.Minute)
					return i, ctx.Err()
				})
			}
			return "done", nil
		}))
		require.Equal(t, 1, runs)
		w.requireResult("done")
	})
}

func TestResultThatCannotBeStoredHoldsTheFlow(t *testing.T) {
	w := newWorld(t)
	w.start()
	calls := 0
	w.work(w.deploy(func(f *flow.Run, _ string) (string, error) {
		return flow.Step(f, "render", func(context.Context, string) (string, error) {
			calls++
			return strings.Repeat("x", occurrence.MaxPayloadBytes), nil
		})
	}), day, day)
	w.requireHeld(`step "render" needs an operator`, "1048576")
	require.Equal(t, 1, calls)
}

func TestStoppingWorkerBeginsNoStep(t *testing.T) {
	w := newWorld(t)
	w.start()
	ctx, stop := context.WithCancel(t.Context())
	worker := w.deploy(func(f *flow.Run, _ string) (string, error) {
		_, _ = flow.Step(f, "first", func(ctx context.Context, key string) (string, error) {
			stop()
			return w.book("first")(ctx, key)
		})
		return flow.Step(f, "second", w.book("second"), flow.Attempts(1))
	})
	require.ErrorIs(t, worker.Run(ctx), context.Canceled)
	w.requireBooked("first")
	w.work(worker)
	w.requireBooked("first", "second")
}

func TestFlowHasALimitOfEntries(t *testing.T) {
	tier.Slow(t)
	w := newWorld(t)
	ref := w.start()
	require.NoError(t, settled.Send(t.Context(), w.db, ref, "counts too"))
	steps := 0
	w.work(w.deploy(func(f *flow.Run, _ string) (string, error) {
		for steps = 0; ; steps++ {
			if _, err := flow.Step(f, fmt.Sprint(steps), failWith(nil), flow.Repeatable); err != nil {
				return "", err
			}
		}
	}))
	w.requireHeld("at most 10000")
	require.Equal(t, 9_999, steps)
	require.ErrorAs(t, settled.Send(t.Context(), w.db, ref, "more"), new(*countersign.LimitError))

	require.NoError(t, ref.Cancel(t.Context(), w.db, ""))
}

func TestNotYetPostponesAStepWithoutAnAttempt(t *testing.T) {
	w := newWorld(t)
	w.start()
	runs := w.work(w.deploy(func(f *flow.Run, _ string) (string, error) {
		return flow.Step(f, "poll", failWith(occurrence.NotYet(time.Hour, nil)), flow.Attempts(1))
	}), times(6, 30*time.Minute)...)
	require.Equal(t, 4, runs)
	require.Zero(t, w.job().HeldSince)
}

func TestDeadlineOfAMiddlewareCostsAnAttempt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		w.start()
		limit := func(next occurrence.Handler) occurrence.Handler {
			return func(ctx context.Context, job occurrence.Claimed) error {
				ctx, cancel := context.WithTimeout(ctx, time.Second)
				defer cancel()
				return next(ctx, job)
			}
		}
		worker := w.newWorker(limit)
		checkout.Handle(worker, func(f *flow.Run, _ string) (string, error) {
			return flow.Step(f, "slow", func(ctx context.Context, _ string) (string, error) {
				<-ctx.Done()
				return "", ctx.Err()
			}, flow.Attempts(2))
		})
		w.work(worker, time.Second)
		w.requireHeld("used up its 2 attempts")
	})
}

func TestStopDoesNotFailAFlow(t *testing.T) {
	w := newWorld(t)
	w.start()
	ctx, stop := context.WithCancel(t.Context())
	ship := func(ctx context.Context, _ string) (string, error) {
		stop()
		<-ctx.Done()
		return "", fmt.Errorf("%w: %w", errDeclined, ctx.Err())
	}
	worker := w.deploy(func(f *flow.Run, _ string) (string, error) {
		return flow.Step(f, "ship", ship, flow.Repeatable, flow.Attempts(1))
	})
	_, err := worker.RunDue(ctx)
	require.ErrorIs(t, err, context.Canceled)
	ship = w.book("parcel")
	w.work(worker)
	w.requireResult("parcel")
}

func TestKeyOfAStepBelongsToItsDatabase(t *testing.T) {
	keyOf := func(w *world) string {
		w.start()
		w.work(w.deploy(func(f *flow.Run, _ string) (string, error) {
			return flow.Step(f, "mail", func(_ context.Context, key string) (string, error) { return key, nil })
		}))
		key, err := w.result()
		require.NoError(t, err)
		return key
	}
	key := keyOf(newWorld(t))
	assert.Regexp(t, "^[0-9a-f]{32}$", key)
	assert.NotEqual(t, key, keyOf(newWorld(t)))
	assert.Equal(t, "9bf96d6e7d2989e53aedcc98a6bdb41f", jobstep.ProviderKey("job", "name"), "other systems store keys")
}

func TestFirstRunGetsTheDecodedResult(t *testing.T) {
	type result struct {
		Number any
		hidden int
	}
	w := newWorld(t)
	w.start()
	var seen []result
	w.work(w.deploy(func(f *flow.Run, _ string) (string, error) {
		got, _ := flow.Step(f, "a", func(context.Context, string) (result, error) { return result{1, 1}, nil })
		seen = append(seen, got)
		return "", flow.Sleep(f, "pause", time.Hour)
	}), time.Hour)
	assert.Equal(t, []result{{Number: 1.0}, {Number: 1.0}}, seen)
}

func TestStepsOfTheApplicationCannotBeDropped(t *testing.T) {
	_, err := newWorld(t).db.DropNamespace(t.Context(), jobstep.Namespace(countersign.Application("shop")))
	assert.ErrorIs(t, err, countersign.ErrMalformed)
}
