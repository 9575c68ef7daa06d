package flow_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/store/engine"
	"github.com/stretchr/testify/require"
)

var errCorrupt = flow.NewError("corrupt")

func identity(key string) string { return key }

// allOf returns a handler that joins the results of an All.
func allOf(keys ...string) handler {
	return func(f *flow.Run, _ string) (string, error) {
		results, err := flow.All(f, "parts", part, keys, identity)
		return strings.Join(results, " "), err
	}
}

// eachOf is allOf with WaitEach, and the same steps.
func eachOf(keys ...string) handler {
	return func(f *flow.Run, _ string) (string, error) {
		var children []flow.Child[string]
		for _, key := range keys {
			child, _ := part.StartChild(f, "parts/"+key, key)
			children = append(children, child)
		}
		results, _, err := flow.WaitEach(f, "parts", children)
		return strings.Join(results, " "), err
	}
}

// andSleep returns a handler that sleeps for a day after another one, and then returns what that has returned.
func andSleep(h handler) handler {
	return func(f *flow.Run, input string) (string, error) {
		result, err := h(f, input)
		_ = flow.Sleep(f, "rest", day)
		return result, err
	}
}

// render is a part whose input says what it does.
func (w *world) render(f *flow.Run, key string) (string, error) {
	if strings.HasPrefix(key, "slow") {
		_ = flow.Sleep(f, "queue", time.Hour)
	}
	switch key {
	case "declined":
		return "", errDeclined
	case "slow corrupt":
		return "", errCorrupt
	}
	return flow.Step(f, "render", w.book(key))
}

func (w *world) requireSound() {
	w.t.Helper()
	found, err := engine.Verify(w.t.Context(), w.db.Store, nil)
	require.NoError(w.t, err)
	require.Empty(w.t, found)
}

func TestAllReturnsResultsInTheOrderOfTheDeployedKeys(t *testing.T) {
	w := newWorld(t)
	w.start()
	w.work(w.deploy(allOf("slow", "b", "a"), w.render))
	w.requireSound()
	for _, keys := range [][]string{{"slow", "b"}, {"slow", "b", "c"}, {"slow", "b", "a", "c"}, {"slow", "b", "a", "a"}, nil} {
		require.Len(t, w.check(allOf(keys...)), 1, keys)
	}
	require.Empty(t, w.check(allOf("a", "slow", "b")))
	w.work(w.deploy(allOf("a", "slow", "b"), w.render), time.Hour)
	w.requireResult("a slow b")
}

func TestAllTakesReorderedKeysAfterARunThatHasStartedOnlySome(t *testing.T) {
	w := newWorld(t)
	w.start()
	w.work(w.deploy(func(f *flow.Run, _ string) (string, error) {
		_, _ = part.StartChild(f, "parts/a", "a")
		panic("the run ends here")
	}, w.render))
	w.work(w.deploy(allOf("c", "b", "a"), w.render), time.Minute)
	w.requireResult("c b a")
}

func TestAllFailsAtOnceAndCancelsTheSiblings(t *testing.T) {
	w := newWorld(t)
	w.start()
	worker := w.deploy(allOf("slow", "a", "declined"), w.render)
	w.work(worker)
	w.requireFailure(errDeclined)
	w.work(worker, day)
	w.requireBooked("a")
	w.requireSound()
}

func TestAllNoticesAFailureBetweenItsLastStartAndItsWait(t *testing.T) {
	w := newWorld(t)
	w.start()
	parts := w.newWorker()
	part.Handle(parts, w.render)
	w.work(w.deploy(func(f *flow.Run, _ string) (string, error) {
		_, err := flow.All(f, "parts", part, []string{"declined", "slow"}, func(key string) string {
			_, _ = parts.RunDue(context.Background())
			return key
		})
		return "", err
	}))
	require.Contains(t, w.job().WaitsFor, "which it has cancelled")
}

func TestAllKeepsTheFirstFailure(t *testing.T) {
	w := newWorld(t)
	w.start()
	worker := w.deploy(andSleep(allOf("slow corrupt", "declined")), w.render)
	w.work(worker, time.Hour)
	w.requireSound()
	require.Len(t, w.check(andSleep(eachOf("slow corrupt", "declined"))), 1)
	w.work(worker, day)
	w.requireFailure(errDeclined)
}

func TestAllChoosesTheEarliestOfSeveralFailures(t *testing.T) {
	w := newWorld(t)
	w.start()
	parent := w.deploy(allOf("slow corrupt", "declined"))
	parts := w.newWorker()
	part.Handle(parts, w.render)
	w.work(parent)
	w.work(parts, time.Hour)
	w.work(parent)
	w.requireFailure(errDeclined)
}

func TestAllHoldsBeforeAnyChildStarts(t *testing.T) {
	many := make([]string, 10_000)
	for i := range many {
		many[i] = fmt.Sprint(i)
	}
	withoutInput := func(f *flow.Run, _ string) (string, error) {
		_, err := flow.All[string, string, string](f, "parts", part, []string{"a"}, nil)
		return "", err
	}
	for reason, h := range map[string]handler{
		"repeated key":        allOf("a", "b", "a"),
		"too many keys":       allOf(many...),
		"it has a step named": allOf("a", strings.Repeat("b", 1_000)),
		"function is nil":     withoutInput,
	} {
		w := newWorld(t)
		w.start()
		w.work(w.deploy(h, w.render))
		w.requireHeld(reason)
		w.requireBooked()
	}
}

func TestAllGoesOnWithAHistoryOfWaitEachUnlessAChildHasFailed(t *testing.T) {
	w := newWorld(t)
	w.start()
	w.work(w.deploy(eachOf("a", "slow"), w.render))
	w.work(w.deploy(allOf("a", "slow"), w.render), time.Hour)
	w.requireResult("a slow")

	for _, keys := range [][]string{{"declined", "slow"}, {"declined", "a"}} { // the wait is open, or is over
		w := newWorld(t)
		w.start()
		w.work(w.deploy(andSleep(eachOf(keys...)), w.render))
		require.Len(t, w.check(andSleep(allOf(keys...))), 1)
		w.work(w.deploy(andSleep(allOf(keys...)), w.render), time.Hour, day)
		w.requireHeld("WaitEach")
		w.work(w.deploy(andSleep(eachOf(keys...)), w.render), day, day)
		w.requireResult(" " + keys[1])
	}
}

func TestCancellationCancelsTheChildrenOfAll(t *testing.T) {
	for _, earlier := range []handler{allOf("slow"), eachOf("slow")} {
		w := newWorld(t)
		ref := w.start()
		w.work(w.deploy(earlier, w.render))
		require.NoError(t, ref.Cancel(t.Context(), w.db, ""))
		w.work(w.deploy(allOf("slow"), w.render), day)
		w.requireFailure(flow.ErrCancelled)
		w.requireBooked()
	}
}

func TestAllSurvivesACrashAtEachStep(t *testing.T) {
	for _, keys := range [][]string{{"a", "slow"}, {"slow", "declined"}} {
		countersigntest.CrashFlows(t, func(tb testing.TB) any {
			test := countersigntest.Memory(tb)
			w := &world{Database: test, t: t, db: test.Open(), byKey: map[string]string{}}
			ref := w.start()
			test.FinishFlows(w.deploy(allOf(keys...), w.render))
			result, _, err := ref.Result(t.Context(), w.db)
			return fmt.Sprint(result, err)
		})
	}
}
