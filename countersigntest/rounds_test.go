package countersigntest_test

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var rejected = flow.NewSignal[string]("rejected")

// inRounds returns a handler of parent that makes so many rounds, or with 0 has no end. Its input grows by a dot in each.
func inRounds(last int, round func(f *flow.Run, number int) error) handler {
	return func(f *flow.Run, input string) (string, error) {
		number := strings.Count(input, ".") + 1
		if err := round(f, number); err != nil {
			return "", err
		}
		if number == last {
			return input, nil
		}
		return parent.Continue(f, input+".")
	}
}

func errorOf[T any](_ T, err error) error { return err }

func runChild(f *flow.Run, _ int) error {
	c, err := child.StartChild(f, "part", "")
	if err != nil {
		return err
	}
	return errorOf(c.Wait(f, "wait"))
}

func echo(_ *flow.Run, input string) (string, error) { return input, nil }

// firstOf returns a handler that waits for some sources, and for a child that waits for ever if withChild is set.
func firstOf(withChild bool, sources ...flow.Source) handler {
	return func(f *flow.Run, _ string) (string, error) {
		all := sources
		if withChild {
			c, err := child.StartChild(f, "part", "")
			if err != nil {
				return "", err
			}
			all = append([]flow.Source{c.Into(nil)}, sources...)
		}
		return "won", errorOf(flow.First(f, "first", all...))
	}
}

func awaitForEver(f *flow.Run, _ string) (string, error) { return approved.Await(f, "approval", 0) }

func TestDeadlineOfFirstIsATimeout(t *testing.T) {
	for name, h := range map[string]handler{
		"one signal":  firstOf(false, approved.Into(nil), flow.After(7*day)),
		"two signals": firstOf(false, rejected.Into(nil), approved.Into(nil), flow.After(7*day)),
		"a child":     firstOf(true, flow.After(7*day)),
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			runs := 0
			w.deploy(func(f *flow.Run, input string) (string, error) { runs++; return h(f, input) }, sleeper)
			assert.NotEmpty(t, w.RunFlows(w.worker))
			assert.Zero(t, w.elapsed())

			w.FinishFlows(w.worker)
			assert.ErrorIs(t, errorOf(w.ref.Wait(t.Context(), w.db)), flow.ErrTimeout)
			assert.Equal(t, 7*day, w.elapsed())
			assert.LessOrEqual(t, runs, 3, "the clock stops at no recheck")
		})
	}
}

func TestFirstWithoutADeadlineWaitsForEver(t *testing.T) {
	for _, withChild := range []bool{false, true} {
		var w *world
		assert.Contains(t, failures(t, func(t testing.TB) {
			w = newWorld(t)
			w.FinishFlows(w.deploy(firstOf(withChild, approved.Into(nil), rejected.Into(nil)), awaitForEver))
		}), `signal "approved" or signal "rejected" in step "first"`)
		assert.Zero(t, w.elapsed())
	}
}

func TestRunFlowsPassesDatesAndThePausesOfIdleRounds(t *testing.T) {
	w := newWorld(t)
	assert.Empty(t, w.RunFlows(w.deploy(inRounds(5, func(f *flow.Run, number int) error {
		if number == 2 {
			if err := errorOf(flow.First(f, "only-a-time", flow.Until(w.began.Add(2*day)))); !errors.Is(err, flow.ErrTimeout) {
				return err
			}
		}
		return flow.SleepUntil(f, "sleep", w.began.Add(day)) // has passed after the first round
	}))))
	w.requireResult("input....")
	assert.Equal(t, 2*day+2*time.Second, w.elapsed())
}

func TestSameFailureInEachRoundIsProgress(t *testing.T) {
	w := newWorld(t)
	for range 6 {
		w.approve("")
	}
	hasFailed := map[int]bool{}
	w.FinishFlows(w.deploy(inRounds(6, func(f *flow.Run, number int) error {
		if _, err := approved.Await(f, "take", 0); err != nil { // so the next round begins without a pause
			return err
		}
		return errorOf(flow.Step(f, "flaky", func(context.Context, string) (bool, error) {
			if !hasFailed[number] {
				hasFailed[number] = true
				return false, errBusy
			}
			return true, nil
		}))
	})))
	w.requireResult("input.....")
}

func TestFlowThatContinuesForEverFailsTheTest(t *testing.T) {
	tier.Slow(t)
	idle := inRounds(0, func(f *flow.Run, _ int) error { return flow.SleepUntil(f, "sleep", time.Time{}) })
	yearly := inRounds(0, func(f *flow.Run, _ int) error { return flow.Sleep(f, "sleep", 365*day) })
	for want, test := range map[string]func(w *world){
		`has not ended after 500 rounds, and waits for the end of the sleep in step "sleep": for a flow without an end, use RunFlowsFor`: func(w *world) {
			w.FinishFlows(w.deploy(yearly))
		},
		"has continued 500 times in a row without waiting":    func(w *world) { w.RunFlowsFor(w.deploy(idle), 365*day) },
		"has continued 500 times while the clock stood still": func(w *world) { countersigntest.Work(w.t, w.deploy(inRounds(0, runChild), echo)) },
	} {
		assert.Contains(t, failures(t, func(t testing.TB) { test(newWorld(t)) }), `flow "parent" with id "order" `+want)
	}
}

func TestRunFlowsForAllowsAnyNumberOfRoundsThatWait(t *testing.T) {
	tier.Slow(t)
	w := newWorld(t)
	last := 0
	w.RunFlowsFor(w.deploy(inRounds(0, func(f *flow.Run, number int) error {
		last = number
		return flow.Sleep(f, "sleep", day)
	})), 510*day)
	assert.Equal(t, 511, last)
}

func TestMessagesNameTheRound(t *testing.T) {
	inSecond := func(round func(*flow.Run, int) error) handler {
		return inRounds(2, func(f *flow.Run, number int) error {
			if number == 1 {
				return nil
			}
			return round(f, number)
		})
	}
	for want, h := range map[string]handler{
		`flow "child" (the child of step "part" in round 2) is due`: inSecond(runChild),
		`the call of step "charge" in round 2 is in doubt`: inSecond(func(f *flow.Run, _ int) error {
			return errorOf(flow.Call(f, "charge", failWith(errBusy), nil))
		}),
	} {
		assert.Contains(t, failures(t, func(t testing.TB) {
			w := newWorld(t)
			w.FinishFlows(w.deploy(h))
		}), want)
	}

	w := newWorld(t)
	w.FinishFlows(w.deploy(inSecond(runChild), echo))
	assert.Contains(t, failures(t, func(t testing.TB) { countersigntest.Jobs[string](t, w.db, child.Trigger(), 2) }), `flow child of step "part" in round 2 (completed)`)
}

func TestUnreadSignalsOfAFlowThatGoesOn(t *testing.T) {
	w := newWorld(t)
	w.RunFlowsFor(w.deploy(inRounds(0, func(f *flow.Run, _ int) error { return flow.Sleep(f, "sleep", day) })), time.Hour)
	w.approve("overlooked")
	w.RunFlowsFor(w.worker, day)
	assert.Empty(t, countersigntest.UnreadSignals(t, w.worker), "the second round may still take it")

	w.RunFlowsFor(w.worker, day)
	w.approve("new")
	unread := countersigntest.UnreadSignals(t, w.worker)
	require.Len(t, unread, 1)
	assert.JSONEq(t, `"overlooked"`, string(unread[0].Value))
}

// Three rounds with a step take 13 commits: for each a claim, two for the step and its end, and the deletion of the first round.
func TestFailedCommitsRepeatNoRound(t *testing.T) {
	for _, fault := range []countersigntest.Fault{countersigntest.KilledBefore, countersigntest.KilledAfter} {
		for commit := range 13 {
			w := newWorld(t)
			h := inRounds(3, func(f *flow.Run, number int) error {
				return errorOf(flow.Step(f, "charge", w.bank.bookOnce(fmt.Sprint(number))))
			})
			w.FailCommits(append(make([]countersigntest.Fault, commit), fault)...)
			w.FinishFlows(w.deploy(h))
			w.db = w.Open()
			w.FinishFlows(w.deploy(h))
			w.requireResult("input..")
			assert.Len(t, w.bank.entries, 3, "fault %d in commit %d", fault, commit)
		}
	}
}

func TestCrashFlowsCrashesEachStepOfEachRound(t *testing.T) {
	tier.Slow(t)
	for _, hasLookUp := range []bool{true, false} {
		failed, runs := crash(t, func(w *world) {
			find := w.bank.find
			if !hasLookUp {
				find = nil
			}
			w.deploy(inRounds(3, func(f *flow.Run, _ int) error { return errorOf(flow.Call(f, "charge", w.bank.book("charge"), find)) }))
		})
		assert.Empty(t, failed)
		assert.Equal(t, 2+3*(4+1), runs)
	}
}

func TestCrashFlowsFindsMistakesInRounds(t *testing.T) {
	tier.Slow(t)
	const order = ` of flow "parent" with id "order"`
	inSecondOfFour := func(round func(f *flow.Run) error) handler { // the store has deleted it in the end
		return inRounds(4, func(f *flow.Run, number int) error {
			if number != 2 {
				return nil
			}
			return round(f)
		})
	}
	for name, c := range map[string]struct {
		handler func(w *world) handler
		want    []string
	}{
		"a provider ignores the key": {func(w *world) handler {
			return inSecondOfFour(func(f *flow.Run) error { return errorOf(flow.Step(f, "ship", w.bank.book("parcel"))) })
		}, []string{`a crash after step "ship" in round 2` + order, `<the key of step "ship" in round 2`}},

		"a look-up finds the call of the round before": {func(w *world) handler {
			return inRounds(4, func(f *flow.Run, _ int) error {
				return errorOf(flow.Call(f, "charge", w.bank.book("charge"), func(context.Context, string) (string, bool, error) {
					return "charge", len(w.bank.entries) > 0, nil
				}))
			})
		}, []string{`the call of step "charge" in round 2` + order + " is skipped"}},

		"the steps of a deleted round differ": {func(*world) handler {
			return inSecondOfFour(func(f *flow.Run) error { return flow.Sleep(f, "sleep-"+rand.Text(), 0) })
		}, []string{"the steps" + order + " differ", `" in round 2 (Sleep)`}},

		"the handler has an effect before it continues": {func(w *world) handler {
			return inSecondOfFour(func(*flow.Run) error { return errorOf(w.bank.book("mail")(context.Background(), "")) })
		}, []string{"a crash before the end of round 2" + order, "the books differ"}},

		"the next input comes from a variable that a step sets": {func(*world) handler {
			return func(f *flow.Run, input string) (cursor string, err error) {
				if input != "input" {
					return "", nil
				}
				if _, err := flow.Step(f, "page", func(context.Context, string) (bool, error) { cursor = "next"; return true, nil }); err != nil {
					return "", err
				}
				return parent.Continue(f, cursor)
			}
		}, []string{`the input for round 2` + order + ` is "\"next\"" before the crash, and "\"\"" after it`}},

		"a step of a later round's child repeats": {func(*world) handler {
			return inSecondOfFour(func(f *flow.Run) error { return runChild(f, 2) })
		}, []string{`a crash after step "mail" of flow "child" (the child of step "part" in round 2` + order + ")"}},
	} {
		t.Run(name, func(t *testing.T) {
			failed, _ := crash(t, func(w *world) {
				w.deploy(c.handler(w), func(f *flow.Run, _ string) (string, error) { return flow.Step(f, "mail", w.bank.book("mail")) })
			})
			for _, want := range c.want {
				assert.Contains(t, failed, want)
			}
		})
	}
}

// The scenario ends exactly when a round does, so no recovery may cost time.
func TestCrashFlowsPassesAFlowWithoutAnEnd(t *testing.T) {
	tier.Slow(t)
	countersigntest.CrashFlows(t, func(t testing.TB) any {
		w := newWorld(t)
		w.deploy(inRounds(0, func(f *flow.Run, number int) error {
			if number%2 == 0 {
				return runChild(f, number)
			}
			err := errorOf(flow.First(f, "wait", approved.Into(nil), rejected.Into(nil), flow.After(30*day)))
			if errors.Is(err, flow.ErrTimeout) {
				err = errorOf(flow.Call(f, "charge", w.bank.book(strings.Repeat("x", 100_000)), nil))
			}
			return err
		}), func(f *flow.Run, _ string) (string, error) { return flow.Step(f, "mail", w.bank.bookOnce("mail")) })
		w.RunFlows(w.worker)
		w.approve("yes")
		w.RunFlowsFor(w.worker, 60*day)
		require.Len(t, w.bank.entries, 5)
		return len(w.bank.entries)
	})
}

// A subscription has no end, so the test says how much time passes.
func ExampleDatabase_RunFlowsFor_rounds() {
	test := countersigntest.Memory(t)
	db := test.Open()
	worker := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{})
	subscription := flow.Define[time.Time, string]("subscription", flow.Options{})
	mailer := &Mailer{sent: map[string]string{}}
	subscription.Handle(worker, func(f *flow.Run, renews time.Time) (string, error) {
		if err := flow.SleepUntil(f, "month", renews); err != nil {
			return "", err
		}
		if _, err := flow.Step(f, "invoice", mailer.send("Your invoice")); err != nil {
			return "", err
		}
		return subscription.Continue(f, renews.Add(30*day))
	})
	if _, err := subscription.Start(t.Context(), db, test.Now().Add(30*day), nil); err != nil {
		t.Fatal(err)
	}

	test.RunFlowsFor(worker, 100*day) // three rounds of 30 days, and a part of the fourth
	fmt.Println(len(mailer.sent), "invoices")
	// Output: 3 invoices
}
