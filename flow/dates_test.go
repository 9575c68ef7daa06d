package flow_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign/flow"
	"github.com/stretchr/testify/assert"
)

// subscribe starts a flow that charges at a date, and then continues with the next one. It works for ten seconds.
func (w *world) subscribe(first time.Time, next func(time.Time) time.Time) {
	kind := defineCheckout[time.Time](flow.Options{})
	worker := w.newWorker()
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
}

func sameDate(date time.Time) time.Time { return date }

func TestFlowIsHeldAtADeadlineThatHasFired(t *testing.T) {
	for name, first := range map[string]func(now time.Time) time.Time{
		"not moved": func(now time.Time) time.Time { return now.Add(2 * time.Second) },
		"not set":   func(time.Time) time.Time { return time.Time{} },
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			w.subscribe(first(w.Now()), sameDate)
			w.requireBooked("charge")
			w.requireHeld("already fired")
		})
	}
}

func TestFlowCatchesUpOnMissedDates(t *testing.T) {
	w := newWorld(t)
	w.subscribe(w.Now().Add(-60*time.Hour), func(date time.Time) time.Time { return date.Add(day) })
	w.requireBooked("charge", "charge", "charge")
	assert.Zero(t, w.job().HeldSince)
}

func TestChildThatOnlyChargesIsNoPause(t *testing.T) {
	for work, charges := range map[time.Duration]int{0: 1, time.Hour: 3} {
		w := newWorld(t)
		kind := defineCheckout[time.Time](flow.Options{})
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
		kind := defineCheckout[time.Time](flow.Options{})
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
