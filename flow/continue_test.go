package flow_test

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign/flow"
	"github.com/stretchr/testify/require"
)

// roundOf returns the number that the handlers of this file pass from round to round.
func roundOf(input string) int {
	n, err := strconv.Atoi(input)
	if err != nil {
		return 1
	}
	return n
}

func nextRound(f *flow.Run, input string) (string, error) {
	return checkout.Continue(f, strconv.Itoa(roundOf(input)+1))
}

func TestEachRoundHasItsOwnKeys(t *testing.T) {
	w := newWorld(t)
	longest := strings.Repeat("n", 256)
	var children []string
	worker := w.deploy(func(f *flow.Run, input string) (string, error) {
		if roundOf(input) > 12 {
			return input, nil
		}
		if _, err := flow.Step(f, "mail", w.book("mail")); err != nil {
			return "", err
		}
		if _, err := flow.Call(f, longest, w.book("charge"), w.find); err != nil {
			return "", err
		}
		child, err := part.StartChild(f, "box", input)
		if err != nil {
			return "", err
		}
		if _, err := child.Wait(f, "packed"); err != nil {
			return "", err
		}
		children = append(children, child.ID())
		return nextRound(f, input)
	}, func(f *flow.Run, _ string) (string, error) { return flow.Step(f, "pack", w.book("pack")) })
	w.start()
	w.work(worker, times(40, time.Second)...)

	w.requireResult("13")
	require.Len(t, w.booked, 3*12)
	require.Len(t, w.byKey, 3*12)
	require.Len(t, children, 12)
	w.start() // it is compared with the first input
}

func TestSignalsCarryOverInTheirOrder(t *testing.T) {
	w := newWorld(t)
	worker := w.deploy(func(f *flow.Run, input string) (string, error) {
		value, err := settled.Await(f, "next", 0)
		if err != nil || value == "end" {
			return input, err
		}
		if _, err := flow.Step(f, "book", w.book(value)); err != nil {
			return "", err
		}
		return nextRound(f, input)
	})
	ref := w.start()
	var want []string
	for i := range 30 {
		want = append(want, fmt.Sprint("signal-", i))
		_, err := settled.SendOnce(t.Context(), w.db, ref, want[i], want[i])
		require.NoError(t, err)
		if i%7 == 6 {
			w.work(worker, times(15, 0)...)
		}
	}
	isDuplicate, err := settled.SendOnce(t.Context(), w.db, ref, want[0], want[0])
	require.NoError(t, err)
	require.True(t, isDuplicate)
	require.NoError(t, settled.Send(t.Context(), w.db, ref, "end"))
	w.work(worker, times(15, 0)...)

	w.requireResult("31")
	w.requireBooked(want...)
}

func TestOvertakenCancellationEndsTheFlowAtContinue(t *testing.T) {
	w := newWorld(t)
	worker := w.deploy(func(f *flow.Run, input string) (string, error) {
		if err := w.charge(f, "charge"); err != nil {
			return "", err
		}
		_, err := flow.Step(f, "ship", func(ctx context.Context, key string) (string, error) {
			if roundOf(input) == 2 {
				require.NoError(t, checkout.Ref("order").Cancel(ctx, w.db, "too dear"))
			}
			return w.book("ship")(ctx, key)
		}, flow.Irreversible)
		if err != nil {
			return "", err
		}
		return nextRound(f, input)
	})
	w.start()
	w.work(worker, times(5, time.Second)...)
	w.requireFailure(flow.ErrCancelled)
	w.requireBooked("charge", "ship", "charge", "ship")
}

func TestRoundThatHasNotWaitedLastsASecond(t *testing.T) {
	w := newWorld(t)
	worker := w.deploy(func(f *flow.Run, input string) (string, error) {
		if err := flow.SleepUntil(f, "renewal", time.Time{}); err != nil {
			return "", err
		}
		if _, err := flow.Step(f, "charge", w.book("charge")); err != nil {
			return "", err
		}
		return nextRound(f, input)
	})
	w.start()
	w.work(worker, 0, 0, 999*time.Millisecond)
	require.Len(t, w.booked, 1)
	w.work(worker, time.Millisecond, time.Second)
	require.Len(t, w.booked, 3)
}

func TestClosedSignalStaysClosedInLaterRounds(t *testing.T) {
	w := newWorld(t)
	worker := w.deploy(func(f *flow.Run, input string) (string, error) {
		if _, err := settled.AwaitOnly(f, "approval", 0); err != nil {
			return "", err
		}
		return nextRound(f, input)
	})
	ref := w.start()
	require.NoError(t, settled.Send(t.Context(), w.db, ref, "yes"))
	require.NoError(t, settled.Send(t.Context(), w.db, ref, "yes, again"))
	w.work(worker, 0, 0)

	w.requireHeld(`signal "settled", which AwaitOnly has closed in round 1`)
	var late *flow.TooLateError
	require.ErrorAs(t, settled.Send(t.Context(), w.db, ref, "yes"), &late)
	held, err := flow.Check(t.Context(), worker)
	require.NoError(t, err)
	require.Len(t, held, 1)
}

func TestCallOfALaterRoundHasItsOwnNameInErrors(t *testing.T) {
	w := newWorld(t)
	w.start()
	w.work(w.deploy(func(f *flow.Run, input string) (string, error) {
		if roundOf(input) == 1 {
			return nextRound(f, input)
		}
		return flow.Call(f, "charge", failWith(errors.New("lost")), w.find, flow.Attempts(1))
	}), time.Second, time.Hour, time.Hour)
	w.requireHeld(`the call of step "charge"`)
}

func TestMistakesWithContinueHoldTheFlow(t *testing.T) {
	for reason, h := range map[string]handler{
		"return what Continue returns": func(f *flow.Run, input string) (string, error) {
			_, _ = nextRound(f, input)
			return "done", nil
		},
		"can only continue as itself": func(f *flow.Run, input string) (string, error) { return part.Continue(f, input) },
		"its next round can't begin":  func(f *flow.Run, _ string) (string, error) { return checkout.Continue(f, strings.Repeat("x", 1<<20)) },
		"is not final": func(f *flow.Run, input string) (string, error) {
			_, err := nextRound(f, input)
			return "", errors.Join(err, errors.New("unhandled"))
		},
		"can't overlap or nest": func(f *flow.Run, input string) (string, error) {
			return flow.Step(f, "outer", func(context.Context, string) (string, error) { return nextRound(f, input) })
		},
	} {
		t.Run(reason, func(t *testing.T) {
			w := newWorld(t)
			w.start()
			w.work(w.deploy(h))
			w.requireHeld(reason)
		})
	}
}

func TestContinueDoesNothingAfterASuspension(t *testing.T) {
	w := newWorld(t)
	var inputs []string
	worker := w.deploy(func(f *flow.Run, input string) (string, error) {
		inputs = append(inputs, input)
		_ = flow.Sleep(f, "month", 30*day)
		return nextRound(f, input)
	})
	w.start()
	w.work(worker, day, 29*day, 0)
	require.Equal(t, []string{"input", "input", "2"}, inputs)
}

func TestDeferredStepRunsBeforeTheRoundEnds(t *testing.T) {
	w := newWorld(t)
	worker := w.deploy(func(f *flow.Run, input string) (string, error) {
		defer func() { _, _ = flow.Step(f, "tidy", w.book("tidy")) }()
		return nextRound(f, input)
	})
	w.start()
	w.work(worker, time.Second)
	w.requireBooked("tidy", "tidy")
}
