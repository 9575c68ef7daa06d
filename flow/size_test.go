package flow_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/stretchr/testify/require"
)

// largest has 1 MiB as JSON.
var largest = strings.Repeat("x", occurrence.MaxPayloadBytes-2)

func returnLargest(context.Context, string) (string, error) { return largest, nil }

func TestLargeResultIsKeptAfterAnOperatorHasConfirmedItsCall(t *testing.T) {
	w := newWorld(t)
	w.start()
	isReachable := false
	lookUp := func(context.Context, string) (string, bool, error) {
		if !isReachable {
			return "", false, errors.New("down")
		}
		return largest, true, nil
	}
	worker := w.deploy(func(f *flow.Run, _ string) (string, error) {
		answer, err := flow.Call(f, "ask", failWith(errors.New("lost")), lookUp)
		return answer, errors.Join(err, flow.Sleep(f, "rest", day))
	})
	w.work(worker)
	record, err := w.db.GetEvidence(t.Context(), jobstep.CallKey(w.job().ID, "ask"))
	require.NoError(t, err)
	_, err = ack.Resolve(t.Context(), w.db, ack.Resolution{Record: record, Operator: "operator", Reason: "asked", Evidence: "id-1"})
	require.NoError(t, err)
	isReachable = true
	w.work(worker, time.Hour)
	isReachable = false
	w.work(worker, day)
	w.requireResult(largest)
}

func TestLargeRoundWarnsOnceAndIsThenHeld(t *testing.T) {
	tier.Slow(t)
	w := newWorld(t)
	var log bytes.Buffer
	worker := occurrence.NewWorker(w.db, countersign.DefaultScope(), occurrence.WorkerOptions{Logger: slog.New(slog.NewTextHandler(&log, nil))})
	made := 0
	checkout.Handle(worker, func(f *flow.Run, _ string) (string, error) {
		for i := range 17 {
			if _, err := flow.Step(f, fmt.Sprint("ask-", i), returnLargest); err != nil {
				return "", err
			}
			made = i + 1
			if made == 14 && flow.Sleep(f, "rest", day) != nil {
				break
			}
		}
		return "", nil
	})
	ref := w.start()
	w.work(worker)
	require.Contains(t, log.String(), "Continue")
	w.work(worker, day)

	require.Equal(t, 16, made)
	require.Equal(t, 1, strings.Count(log.String(), "near the limit"))
	w.requireHeld("16 MiB", "Continue")
	var full *countersign.LimitError
	require.ErrorAs(t, settled.Send(t.Context(), w.db, ref, "yes"), &full)
}

func TestContinueBehindSinceFreesAFullRound(t *testing.T) {
	tier.Slow(t)
	w := newWorld(t)
	loop := func(hasRounds bool) handler {
		return func(f *flow.Run, input string) (string, error) {
			for i := 0; roundOf(input) == 1; i++ {
				if hasRounds && flow.Since(f, fmt.Sprint("rounds-", i)) {
					return nextRound(f, input)
				}
				if _, err := flow.Step(f, fmt.Sprint("ask-", i), returnLargest, flow.Repeatable); err != nil {
					return "", err
				}
			}
			return "freed", nil
		}
	}
	w.start()
	w.work(w.deploy(loop(false)))
	w.requireHeld("16 MiB")
	w.work(w.deploy(loop(true)), time.Hour, time.Second)
	w.requireResult("freed")
}

// Release 1d212f7b allows such a flow.
func TestFirstRoundOfSmallValuesHasNoLimitOfBytes(t *testing.T) {
	tier.Slow(t)
	w := newWorld(t)
	ref := w.start()
	worker := w.deploy(func(f *flow.Run, _ string) (string, error) {
		for i := range 260 {
			_, err := flow.Step(f, fmt.Sprint("page-", i), func(context.Context, string) (string, error) {
				return largest[:receipt.MaxResponseBytes-2], nil
			}, flow.Repeatable)
			if err != nil {
				return "", err
			}
		}
		return settled.Await(f, "last", 0)
	})
	w.work(worker)
	require.NoError(t, settled.Send(t.Context(), w.db, ref, "yes"))
	w.work(worker)
	w.requireResult("yes")
}

func TestBacklogOfSignalsStopsSendersAndNoStep(t *testing.T) {
	tier.Slow(t)
	w := newWorld(t)
	worker := w.deploy(func(f *flow.Run, input string) (string, error) {
		if roundOf(input) == 1 {
			return nextRound(f, input)
		}
		if _, err := settled.Await(f, "next", 0); err != nil {
			return "", err
		}
		if _, err := flow.Step(f, "book", w.book("book")); err != nil {
			return "", err
		}
		return "done", nil
	})
	ref := w.start()
	for range 16 {
		require.NoError(t, settled.Send(t.Context(), w.db, ref, largest))
	}
	w.work(worker)
	var full *countersign.LimitError
	require.ErrorAs(t, settled.Send(t.Context(), w.db, ref, "yes"), &full)
	w.work(worker, time.Second)
	w.requireResult("done")
}

func TestCheckFindsEachOfSeveralLargeFlows(t *testing.T) {
	tier.Slow(t)
	w := newWorld(t)
	askAndRest := func(rest string) handler {
		return func(f *flow.Run, _ string) (string, error) {
			_, err := flow.Step(f, "ask", returnLargest)
			return "", errors.Join(err, flow.Sleep(f, rest, day))
		}
	}
	for range 6 {
		_, err := checkout.Start(t.Context(), w.db, "", nil)
		require.NoError(t, err)
	}
	w.work(w.deploy(askAndRest("rest")))

	held, err := flow.Check(t.Context(), w.deploy(askAndRest("renamed")))
	require.NoError(t, err)
	require.Len(t, held, 6)
}

func TestSignalThatIsTooLargeIsCalledASignal(t *testing.T) {
	w := newWorld(t)
	to := flow.Define[string, string]("any", flow.Options{}).Ref("any")
	var limit *countersign.LimitError
	require.ErrorAs(t, flow.NewSignal[string]("note").Send(t.Context(), w.db, to, largest+"x"), &limit)
	require.Equal(t, "signal", limit.Field)
}

func returnLargestPart(*flow.Run, string) (string, error) { return largest, nil }

func allParts(f *flow.Run, name string, count int) ([]string, error) {
	keys := make([]int, count)
	for i := range keys {
		keys[i] = i
	}
	return flow.All(f, name, part, keys, strconv.Itoa)
}

func TestResultsOfChildrenHoldOnlyAFurtherChild(t *testing.T) {
	tier.Slow(t)
	w := newWorld(t)
	ref := w.start()
	worker := w.deploy(func(f *flow.Run, _ string) (string, error) {
		_, _ = allParts(f, "parts", 17)
		_, _ = flow.Step(f, "use", w.book("use"))
		_, _ = settled.Await(f, "approval", 0)
		_, err := part.StartChild(f, "further", "")
		return "", err
	}, returnLargestPart)
	w.work(worker)
	w.requireBooked("use")
	require.NoError(t, settled.Send(t.Context(), w.db, ref, ""))
	w.work(worker)
	w.requireHeld(`"further"`, "16 MiB", "Continue")
}

func TestFanOutGoesOnAfterItsFirstChildrenHaveEnded(t *testing.T) {
	tier.Slow(t)
	w := newWorld(t)
	w.start()
	crashes := true
	worker := w.deploy(func(f *flow.Run, _ string) (string, error) {
		for i := range 18 {
			if i == 17 && crashes {
				panic("between two starts")
			}
			if _, err := part.StartChild(f, fmt.Sprint("part-", i), strconv.Itoa(i)); err != nil {
				return "", err
			}
		}
		return "started", nil
	}, returnLargestPart)
	w.work(worker)
	crashes = false
	w.work(worker, time.Hour)
	w.requireResult("started")
}

func TestParentGetsNoResultsBeyondTheLimitOfAWait(t *testing.T) {
	tier.Thorough(t)
	const fitting = flowstore.MaxChildBytes / occurrence.MaxPayloadBytes
	w := newWorld(t)
	w.start()
	worker := w.deploy(func(f *flow.Run, _ string) (string, error) {
		_ = w.charge(f, "pay")
		_, err := allParts(f, "parts", fitting+2)
		return "", err
	}, returnLargestPart)
	w.work(worker)
	w.requireHeld("64 MiB", fmt.Sprintf(`"parts/%d"`, fitting), "return references")
	stored := 0
	for _, r := range w.job().Receipts {
		stored += len(r.Response)
	}
	require.Less(t, stored, flowstore.MaxChildBytes+occurrence.MaxPayloadBytes)
	violations, err := storeadmin.Verify(t.Context(), w.db.Store, nil)
	require.NoError(t, err)
	require.Empty(t, violations)

	w.cancel()
	w.work(worker)
	w.requireFailure(flow.ErrCancelled)
	w.requireBooked("pay", "-pay")
}
