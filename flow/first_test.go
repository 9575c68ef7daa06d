package flow_test

import (
	"errors"
	"testing"
	"time"

	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/occurrence"
	"github.com/stretchr/testify/require"
)

var refunded = flow.NewSignal[int]("refunded")

// race waits for two signals and a child that sleeps for a day, and names the winner.
func (w *world) race(limit flow.Source, childErr error) handler {
	w.t.Helper()
	return func(f *flow.Run, _ string) (string, error) {
		child, err := part.StartChild(f, "box", "")
		if err != nil {
			return "", err
		}
		var text string
		winner, err := flow.First(f, "wait", limit, settled.Into(&text), refunded.Into(nil), child.Into(&text))
		switch {
		case winner == settled:
			return "settled " + text, err
		case winner == refunded:
			return "refunded", err
		case winner == child && childErr != nil && errors.Is(err, childErr):
			return "failed child", nil
		case winner == child:
			return "child " + text, err
		}
		return "", err
	}
}

func sleepsForADay(err error) handler {
	return func(f *flow.Run, _ string) (string, error) {
		if err := flow.Sleep(f, "day", day); err != nil {
			return "", err
		}
		return "packed", err
	}
}

func TestFirstTakesWhatCameFirst(t *testing.T) {
	settle := func(w *world) { require.NoError(t, settled.Send(t.Context(), w.db, checkout.Ref("order"), "yes")) }
	refund := func(w *world) { require.NoError(t, refunded.Send(t.Context(), w.db, checkout.Ref("order"), 1)) }
	for name, c := range map[string]struct {
		events   []func(*world)
		childErr error
		want     string
	}{
		"a signal":                      {events: []func(*world){settle}, want: "settled yes"},
		"a signal that is listed later": {events: []func(*world){refund, settle}, want: "refunded"},
		"a child":                       {want: "child packed"},
		"a child that has failed":       {childErr: errDeclined, want: "failed child"},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			worker := w.deploy(w.race(flow.After(2*day), c.childErr), sleepsForADay(c.childErr))
			w.start()
			w.work(worker, 0)
			for _, event := range c.events {
				event(w)
			}
			if len(c.events) == 0 {
				w.Advance(day)
			}
			w.work(worker, 0)
			w.requireResult(c.want)
		})
	}
}

func TestFirstIgnoresWhatCameAfterItsDeadline(t *testing.T) {
	w := newWorld(t)
	worker := w.deploy(w.race(flow.Until(w.Now().Add(time.Minute)), nil), sleepsForADay(nil))
	ref := w.start()
	w.work(worker, 0)
	w.Advance(2 * time.Minute)
	require.NoError(t, settled.Send(t.Context(), w.db, ref, "late"))
	w.work(worker, 0, 0)
	w.requireFailure(flow.ErrTimeout)
}

// waitFor is code that waits for the first of some sources, and then rests for a day.
func waitFor(sources ...flow.Source) handler {
	return func(f *flow.Run, _ string) (string, error) {
		if _, err := flow.First(f, "wait", sources...); err != nil {
			return "", err
		}
		return "done", flow.Sleep(f, "rest", day)
	}
}

func TestSignalThatADeploymentHasAddedWakesAFirst(t *testing.T) {
	for _, old := range []flow.Source{settled.Into(nil), flow.After(30 * day)} {
		w := newWorld(t)
		ref := w.start()
		w.work(w.deploy(waitFor(old)))
		require.NoError(t, refunded.Send(t.Context(), w.db, ref, 1))
		w.work(w.deploy(waitFor(old, refunded.Into(nil))), day)
		w.requireResult("done")
	}
}

func TestFirstFindsASignalThatHasComeBeforeItsDeployment(t *testing.T) {
	w := newWorld(t)
	require.NoError(t, refunded.Send(t.Context(), w.db, w.start(), 1))
	w.work(w.deploy(waitFor(settled.Into(nil))), 0)
	w.work(w.deploy(waitFor(settled.Into(nil), refunded.Into(nil))), day, day)
	w.requireResult("done")
}

func TestFirstFindsAChildThatADeploymentHasAdded(t *testing.T) {
	for name, daysBefore := range map[string]int{"while it runs": 0, "after its end": 3} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			w.start()
			withoutChild := func(f *flow.Run, input string) (string, error) {
				_, _ = part.StartChild(f, "box", "")
				return waitFor(settled.Into(nil))(f, input)
			}
			w.work(w.deploy(withoutChild, sleepsForADay(nil)), times(daysBefore, day)...)
			w.work(w.deploy(w.race(flow.After(30*day), nil), sleepsForADay(nil)), day, day)
			w.requireResult("child packed")
		})
	}
}

// Each run counts against the rate limits of its flow.
func TestFlowThatOnlyWaitsDoesNotRun(t *testing.T) {
	for name, wait := range map[string]handler{
		"for the first signal": waitFor(flow.After(30*day), settled.Into(nil), refunded.Into(nil)),
		"for a signal or a child": func(f *flow.Run, input string) (string, error) {
			child, _ := part.StartChild(f, "box", "")
			return waitFor(settled.Into(nil), child.Into(nil))(f, input)
		},
		"for a child": func(f *flow.Run, _ string) (string, error) {
			child, _ := part.StartChild(f, "box", "")
			return child.Wait(f, "wait")
		},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			require.NoError(t, settled.Send(t.Context(), w.db, w.start(), "taken before the wait"))
			parent := func(f *flow.Run, input string) (string, error) {
				_, _ = settled.Await(f, "deposit", 0)
				return wait(f, input)
			}
			child := func(f *flow.Run, _ string) (string, error) { return "", flow.Sleep(f, "month", 30*day) }
			worker := w.deploy(parent, child)
			w.work(worker, 0)
			require.Zero(t, w.work(worker, times(29, day)...))
			w.work(worker, day, 0, day)
			require.NotZero(t, w.job().EndedAt)
		})
	}
}

// The search for deadlocks must find it in front of the flows that sleep for long.
func TestParentWithAnOrderKeyIsDueWithinADay(t *testing.T) {
	w := newWorld(t)
	_, err := checkout.Start(t.Context(), w.db, "", &occurrence.RecordOptions{ID: "order", OrderKey: "ann"})
	require.NoError(t, err)
	w.work(w.deploy(func(f *flow.Run, _ string) (string, error) {
		child, _ := part.StartChild(f, "box", "")
		return child.Wait(f, "wait")
	}))
	require.WithinRange(t, w.job().DueAt, w.Now().Add(time.Hour), w.Now().Add(day))
}

func TestFirstWhoseWinnerIsNoLongerListedDoesNotMatch(t *testing.T) {
	w := newWorld(t)
	ref := w.start()
	require.NoError(t, refunded.Send(t.Context(), w.db, ref, 1))
	w.work(w.deploy(waitFor(settled.Into(nil), refunded.Into(nil))), 0)
	w.work(w.deploy(waitFor(settled.Into(nil))), day)
	w.requireHeld(`was won by "refunded"`)
	w.work(w.deploy(waitFor(refunded.Into(nil))), time.Hour)
	w.requireResult("done")
}

func TestOutcomeOfAFirstIgnoresAMisfitThatIsNoLongerListed(t *testing.T) {
	w := newWorld(t)
	require.NoError(t, flow.NewSignal[string]("refunded").Send(t.Context(), w.db, w.start(), "all"))
	w.work(w.deploy(waitFor(settled.Into(nil), refunded.Into(new(int)))), 0)
	w.requireHeld("does not fit")
	worker := w.deploy(waitFor(settled.Into(nil)))
	w.work(worker, time.Hour)

	outcome := flowstore.Outcome{Failure: &flowstore.Failure{Text: "declined", Names: []string{"declined"}}, Operator: "operator"}
	require.NoError(t, w.flows().GiveOutcome(t.Context(), flowstore.GiveOutcome{Flow: theCheckout, Step: "wait", Outcome: outcome}))
	w.work(worker)
	w.requireFailure(errDeclined)
}

func TestMistakesWithFirstHoldTheFlow(t *testing.T) {
	for reason, sources := range map[string][]flow.Source{
		"has no source":   nil,
		"two time limits": {flow.After(day), flow.Until(time.Time{})},
		"the zero value":  {{}},
		"has not started": {flow.Child[string]{}.Into(nil)},
	} {
		t.Run(reason, func(t *testing.T) {
			w := newWorld(t)
			w.start()
			w.work(w.deploy(func(f *flow.Run, _ string) (string, error) {
				_, err := flow.First(f, "wait", sources...)
				return "", err
			}))
			w.requireHeld(reason)
		})
	}
}

func TestTimeOfSleepUntilIsFixedWhenItBegins(t *testing.T) {
	w := newWorld(t)
	worker := w.deploy(func(f *flow.Run, _ string) (string, error) {
		return "awake", flow.SleepUntil(f, "nap", w.Now().Add(day))
	})
	w.start()
	w.work(worker, day-time.Second)
	require.Zero(t, w.job().EndedAt)
	w.work(worker, time.Second)
	w.requireResult("awake")
}
