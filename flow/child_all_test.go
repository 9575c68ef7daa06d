package flow_test

import (
	"context"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/stretchr/testify/require"
)

var errCorrupt = flow.NewError("corrupt")

func identity(key string) string { return key }

// numbered returns the keys from 0 to n-1.
func numbered(n int) []string {
	keys := make([]string, n)
	for i := range keys {
		keys[i] = strconv.Itoa(i)
	}
	return keys
}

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
	found, err := storeadmin.Verify(w.t.Context(), w.db.Store, nil)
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
	withoutInput := func(f *flow.Run, _ string) (string, error) {
		_, err := flow.All[string, string, string](f, "parts", part, []string{"a"}, nil)
		return "", err
	}
	for reason, h := range map[string]handler{
		"repeated key":        allOf("a", "b", "a"),
		"too many keys":       allOf(numbered(10_000)...),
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
	for _, keys := range [][]string{{"a", "slow"}, {"slow", "declined"}, {"a", "b", "c", "d", "slow"}} {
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

// allWith returns a handler with an All of n numbered keys. It calls before ahead of each key's input.
func allWith(n int, before func(f *flow.Run, key string), options ...flow.ChildOption[string]) handler {
	return func(f *flow.Run, _ string) (string, error) {
		results, err := flow.All(f, "parts", part, numbered(n), func(key string) string {
			before(f, key)
			return key
		}, options...)
		return strings.Join(results, " "), err
	}
}

// countParts returns how many children were recorded.
func (w *world) countParts() int {
	w.t.Helper()
	req := occurrence.ListOccurrences{Scope: countersign.DefaultScope(), Trigger: part.Trigger(), Limit: 500}
	page, err := w.db.ListOccurrences(w.t.Context(), req)
	require.NoError(w.t, err)
	return len(page.Occurrences)
}

func TestAllStartsGrowingBatchesInTheOrderOfItsKeys(t *testing.T) {
	w := newWorld(t)
	w.start()
	var started []int
	count := func(*flow.Run, string) { started = append(started, w.countParts()) }
	w.work(w.deploy(allWith(200, count, flow.OrderKey("same"))))
	require.Equal(t, []int{0, 1, 2, 4, 8, 16, 32, 64, 128, 192}, slices.Compact(started))
	w.requireSound()
	w.work(w.deploy(allOf(numbered(200)...), w.render))
	w.requireResult(strings.Join(numbered(200), " "))
	w.requireBooked(numbered(200)...)
}

func TestAllCollectsNoLargeInputs(t *testing.T) {
	w := newWorld(t)
	w.start()
	var started []int
	w.work(w.deploy(func(f *flow.Run, _ string) (string, error) {
		_, err := flow.All(f, "parts", part, numbered(5), func(string) string {
			started = append(started, w.countParts())
			return strings.Repeat("x", 300<<10)
		})
		return "", err
	}))
	require.Equal(t, []int{0, 1, 2, 3, 4}, started)
}

func TestStepInTheInputOfAllFollowsTheEarlierStarts(t *testing.T) {
	w := newWorld(t)
	w.start()
	worker := w.deploy(allWith(8, func(f *flow.Run, key string) {
		if key == "6" {
			_ = flow.Sleep(f, "pause", time.Hour)
		}
	}), w.render)
	w.work(worker)
	require.Equal(t, 6, w.countParts())
	w.work(worker, time.Hour)
	w.requireResult("0 1 2 3 4 5 6 7")
	w.requireSound()
}

func TestAllStartsTheChildrenBeforeAnInputThatCannotBeStored(t *testing.T) {
	w := newWorld(t)
	w.start()
	scale := flow.Define[float64, string]("part", flow.Options{})
	w.work(w.deploy(func(f *flow.Run, _ string) (string, error) {
		_, err := flow.All(f, "parts", scale, []float64{0, 1, 2, 3, 4, 5, math.Inf(1), 7}, func(x float64) float64 { return x })
		return "", err
	}))
	w.requireHeld("parts/+Inf")
	require.Equal(t, 6, w.countParts())
}

func TestAllGoesOnAfterAPanicInItsInput(t *testing.T) {
	w := newWorld(t)
	w.start()
	w.work(w.deploy(allWith(8, func(_ *flow.Run, key string) {
		if key == "6" {
			panic("a bug")
		}
	}), w.render))
	w.requireHeld("a bug")
	w.work(w.deploy(allOf(numbered(8)...), w.render), time.Hour)
	w.requireResult("0 1 2 3 4 5 6 7")
	require.ElementsMatch(t, numbered(8), w.booked)
}

func TestCancellationRefusesTheWholeBatchOfAll(t *testing.T) {
	for _, n := range []int{7, 8} { // the wait stores the last batch, or the batch is full
		w := newWorld(t)
		ref := w.start()
		parts := w.newWorker()
		part.Handle(parts, func(_ *flow.Run, key string) (string, error) { return key, nil })
		unpack := flow.Define[string, string]("unpack", flow.Options{})
		worker := w.deploy(allWith(n, func(_ *flow.Run, key string) {
			if key == "6" {
				_, _ = parts.RunDue(context.Background())
				_ = ref.Cancel(context.Background(), w.db, "")
			}
		}, flow.UndoChild(unpack)))
		unpack.Handle(worker, func(f *flow.Run, key string) (string, error) { return flow.Step(f, "unpack", w.book(key)) })
		w.work(worker)
		w.requireFailure(flow.ErrCancelled)
		require.Equal(t, 4, w.countParts())
		w.requireBooked("3", "2", "1", "0")
		w.requireSound()
	}
}

func TestAllRepeatsABatchWhoseReplyWasLost(t *testing.T) {
	w := newWorld(t)
	w.start()
	var lose sync.Once
	w.work(w.deploy(allWith(8, func(_ *flow.Run, key string) {
		if key == "7" {
			lose.Do(func() { w.FailCommits(countersigntest.LostReply) })
		}
	})))
	require.Equal(t, 8, w.countParts())
	w.work(w.deploy(allOf(numbered(8)...), w.render))
	w.requireResult("0 1 2 3 4 5 6 7")
	require.ElementsMatch(t, numbered(8), w.booked)
	w.requireSound()
}
