package flow_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// defineCheckout returns the kind of the world's flow, with another type of input.
func defineCheckout[In any](options flow.Options) *flow.Flow[In, string] {
	return flow.Define[In, string]("checkout", options)
}

func (w *world) newLoggingWorker() (*occurrence.Worker, *bytes.Buffer) {
	var log bytes.Buffer
	options := occurrence.WorkerOptions{Logger: slog.New(slog.NewTextHandler(&log, nil))}
	return occurrence.NewWorker(w.db, countersign.DefaultScope(), options), &log
}

func startWith[In any](w *world, kind *flow.Flow[In, string], input In) {
	w.t.Helper()
	_, err := kind.Start(w.t.Context(), w.db, input, &occurrence.RecordOptions{ID: "order"})
	require.NoError(w.t, err)
}

func countWarnings(log *bytes.Buffer) int { return strings.Count(log.String(), "flow.Options.Strict") }

type (
	oldAccount struct{ Plan struct{ Name string } }
	newAccount struct {
		Plan struct {
			Name  string
			Seats int
		}
	}
)

func withSeats(seats int) (account newAccount) {
	account.Plan.Seats = seats
	return account
}

func billOld(*flow.Run, oldAccount) (string, error) { return "by old code", nil }

func TestStrictFlowWithAnUnknownFieldWaitsForNewerCode(t *testing.T) {
	w := newWorld(t)
	strict := flow.Options{Strict: true}
	startWith(w, defineCheckout[newAccount](strict), withSeats(5))
	old := w.newWorker()
	defineCheckout[oldAccount](strict).Handle(old, billOld)

	assert.Len(t, w.checkWorker(old), 1)
	w.work(old)
	w.requireHeld("Seats")

	newer := w.newWorker()
	defineCheckout[newAccount](strict).Handle(newer, func(_ *flow.Run, a newAccount) (string, error) { return fmt.Sprint(a.Plan.Seats), nil })
	w.work(newer, time.Hour)
	w.requireResult("5")
}

func TestUnknownFieldThatIsZeroOrNotStrictHoldsNothing(t *testing.T) {
	for _, c := range []struct {
		isStrict        bool
		seats, warnings int
	}{{true, 0, 0}, {false, 0, 0}, {false, 5, 1}} {
		w := newWorld(t)
		options := flow.Options{Strict: c.isStrict}
		startWith(w, defineCheckout[newAccount](options), withSeats(c.seats))
		old, log := w.newLoggingWorker()
		defineCheckout[oldAccount](options).Handle(old, billOld)

		assert.Empty(t, w.checkWorker(old))
		w.work(old)
		w.requireResult("by old code")
		assert.Equal(t, c.warnings, countWarnings(log))
	}
}

// subscribe starts a flow that charges at a date, and then continues with the next one. It works for ten seconds.
func (w *world) subscribe(options flow.Options, first time.Time, next func(time.Time) time.Time) *bytes.Buffer {
	kind := defineCheckout[time.Time](options)
	worker, log := w.newLoggingWorker()
	kind.Handle(worker, func(f *flow.Run, renews time.Time) (string, error) {
		if _, err := flow.First(f, "wait", flow.Until(renews), settled.Into(nil)); !errors.Is(err, flow.ErrTimeout) {
			return "", err
		}
		if _, err := flow.Step(f, "charge", w.book("charge")); err != nil {
			return "", err
		}
		return kind.Continue(f, next(renews))
	})
	startWith(w, kind, first)
	w.work(worker, times(10, time.Second)...)
	return log
}

func sameDate(date time.Time) time.Time { return date }

func TestStrictFlowIsHeldAtADeadlineThatHasFired(t *testing.T) {
	for name, first := range map[string]func(now time.Time) time.Time{
		"not moved": func(now time.Time) time.Time { return now.Add(2 * time.Second) },
		"not set":   func(time.Time) time.Time { return time.Time{} },
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			w.subscribe(flow.Options{Strict: true}, first(w.Now()), sameDate)
			w.requireBooked("charge")
			w.requireHeld("already fired")
		})
	}
}

func TestStrictFlowCatchesUpOnMissedDates(t *testing.T) {
	w := newWorld(t)
	w.subscribe(flow.Options{Strict: true}, w.Now().Add(-60*time.Hour), func(date time.Time) time.Time { return date.Add(day) })
	w.requireBooked("charge", "charge", "charge")
	assert.Zero(t, w.job().HeldSince)
}

func TestDeadlineThatHasFiredIsLoggedOnceWithoutStrict(t *testing.T) {
	w := newWorld(t)
	log := w.subscribe(flow.Options{}, w.Now(), sameDate)
	assert.Greater(t, len(w.booked), 3)
	assert.Equal(t, 1, countWarnings(log))
}

func TestNamedRateCountsEachCallOfAStrictFlow(t *testing.T) {
	twoPerMinute := occurrence.NewLimit("mail", occurrence.LimitOptions{RateLimit: occurrence.RateLimit{Count: 2, Period: time.Minute, Burst: 2}})
	for _, c := range []struct {
		isStrict         bool
		atOnce, warnings int
	}{{true, 2, 0}, {false, 6, 1}} {
		w := newWorld(t)
		kind := defineCheckout[string](flow.Options{Strict: c.isStrict, Limits: []*occurrence.Limit{twoPerMinute}})
		worker, log := w.newLoggingWorker()
		kind.Handle(worker, func(f *flow.Run, _ string) (string, error) {
			for n := range 3 {
				if _, err := flow.Step(f, fmt.Sprint("step ", n), w.book("mail")); err != nil {
					return "", err
				}
				if _, err := flow.Call(f, fmt.Sprint("call ", n), w.book("mail"), w.find); err != nil {
					return "", err
				}
			}
			return "sent", nil
		})
		startWith(w, kind, "")

		w.work(worker)
		assert.Len(t, w.booked, c.atOnce)
		w.work(worker, time.Minute, time.Minute)
		assert.Len(t, w.booked, 6)
		w.requireResult("sent")
		assert.Equal(t, c.warnings, countWarnings(log))
	}
}

func TestChildThatOnlyChargesIsNoPause(t *testing.T) {
	for work, charges := range map[time.Duration]int{0: 1, time.Hour: 3} {
		w := newWorld(t)
		kind := defineCheckout[time.Time](flow.Options{Strict: true})
		worker := w.newWorker()
		kind.Handle(worker, func(f *flow.Run, renews time.Time) (string, error) {
			if _, err := flow.First(f, "wait", flow.Until(renews), settled.Into(nil)); !errors.Is(err, flow.ErrTimeout) {
				return "", err
			}
			child, err := part.StartChild(f, "charge", "")
			if err == nil {
				_, err = child.Wait(f, "charged")
			}
			if err != nil {
				return "", err
			}
			return kind.Continue(f, renews)
		})
		part.Handle(worker, func(f *flow.Run, _ string) (string, error) {
			if err := flow.Sleep(f, "work", work); err != nil {
				return "", err
			}
			return flow.Step(f, "charge", w.book("charge"))
		})
		startWith(w, kind, w.Now())

		w.work(worker, times(3, time.Hour)...)

		assert.Len(t, w.booked, charges)
	}
}

func TestSleepUntilTheSameDateIsLoggedOnce(t *testing.T) {
	for warnings, next := range []func(time.Time) time.Time{func(date time.Time) time.Time { return date.Add(day) }, sameDate} {
		w := newWorld(t)
		kind := defineCheckout[time.Time](flow.Options{Strict: true})
		worker, log := w.newLoggingWorker()
		kind.Handle(worker, func(f *flow.Run, renews time.Time) (string, error) {
			if err := flow.SleepUntil(f, "wait", renews); err != nil {
				return "", err
			}
			return kind.Continue(f, next(renews))
		})
		startWith(w, kind, w.Now().Add(-30*day))
		w.work(worker, times(10, time.Second)...)
		assert.Equal(t, warnings, strings.Count(log.String(), "the same past date"))
		assert.Zero(t, w.job().HeldSince)
	}
}

func TestSleepUntilTheSameDateIsLoggedAfterLongRoundsToo(t *testing.T) {
	for warnings, pause := range []time.Duration{time.Second, 0} { // a flow that waits in each round is in no tight loop
		w := newWorld(t)
		kind := defineCheckout[int](flow.Options{})
		worker, log := w.newLoggingWorker()
		renews := w.Now().Add(-day)
		isRetry := true
		billSlowly := func(context.Context, string) (string, error) {
			isRetry = !isRetry
			if !isRetry {
				return "", errTooMany
			}
			return "", nil
		}
		kind.Handle(worker, func(f *flow.Run, round int) (string, error) {
			if err := flow.SleepUntil(f, "wait", renews); err != nil {
				return "", err
			}
			if _, err := flow.Step(f, "bill", billSlowly); err != nil {
				return "", err
			}
			if err := flow.Sleep(f, "pause", pause); err != nil {
				return "", err
			}
			return kind.Continue(f, round+1)
		})
		startWith(w, kind, 1)
		w.work(worker, times(12, 2*time.Minute)...)
		assert.Equal(t, warnings, strings.Count(log.String(), "the same past date"))
	}
}

func TestContinueAfterASignalWithAnUnknownFieldIsLogged(t *testing.T) {
	changed := flow.NewSignal[oldAccount]("changed")
	for name, wait := range map[string]func(*flow.Run, *oldAccount) error{
		"Await": func(f *flow.Run, a *oldAccount) (err error) {
			*a, err = changed.Await(f, "wait", time.Hour)
			return err
		},
		"First": func(f *flow.Run, a *oldAccount) error {
			_, err := flow.First(f, "wait", changed.Into(a))
			return err
		},
	} {
		for warnings, seats := range []int{0, 5} {
			w := newWorld(t)
			kind := defineCheckout[oldAccount](flow.Options{Strict: true})
			worker, log := w.newLoggingWorker()
			kind.Handle(worker, func(f *flow.Run, a oldAccount) (string, error) {
				if err := wait(f, &a); err != nil {
					return "", err
				}
				return kind.Continue(f, a)
			})
			startWith(w, kind, oldAccount{})
			require.NoError(t, flow.NewSignal[newAccount]("changed").Send(t.Context(), w.db, kind.Ref("order"), withSeats(seats)))
			w.work(worker)
			assert.Equal(t, warnings, strings.Count(log.String(), "Plan.Seats"), name)
			assert.Zero(t, w.job().HeldSince)
		}
	}
}
