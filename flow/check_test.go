package flow_test

import (
	"testing"
	"time"

	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/stretchr/testify/require"
)

type (
	oldQuote struct{ Amount int }
	newQuote struct{ Cents int }
)

// pauses are the ways in which a flow can stop before it reads a value. All of them are over after a day.
var pauses = map[string]func(f *flow.Run){
	"sleep": func(f *flow.Run) { _ = flow.Sleep(f, "pause", day) },
	"await": func(f *flow.Run) { _, _ = settled.Await(f, "pause", day) },
	"step": func(f *flow.Run) {
		_, _ = flow.Step(f, "pause", failWith(errLost), flow.Optional, flow.Attempts(2), flow.Backoff(func(int) time.Duration { return day }))
	},
}

// withQuote deploys a parent that starts a child with this result, pauses, and may then wait for the child.
func withQuote[T any](w *world, result T, pause func(*flow.Run), waits bool) *occurrence.Worker {
	quote := flow.Define[string, T]("quote", flow.Options{})
	worker := w.deploy(func(f *flow.Run, _ string) (_ string, err error) {
		child, _ := quote.StartChild(f, "quote", "")
		pause(f)
		if waits {
			_, err = child.Wait(f, "quoted")
		}
		return "done", err
	})
	quote.Handle(worker, func(*flow.Run, string) (T, error) { return result, nil })
	return worker
}

func (w *world) checkWorker(worker *occurrence.Worker) []flow.Held {
	w.t.Helper()
	held, err := flow.Check(w.t.Context(), worker)
	require.NoError(w.t, err)
	return held
}

func TestCheckFindsTheResultOfAChildThatIsReadLater(t *testing.T) {
	for name, pause := range pauses {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			w.start()
			before := withQuote(w, oldQuote{5}, pause, true)
			w.work(before)
			require.Empty(t, w.checkWorker(before))

			after := withQuote(w, newQuote{5}, pause, true)
			held := w.checkWorker(after)
			require.Len(t, held, 1)
			w.work(after, day)
			w.requireHeld("does not fit", held[0].Reason)
		})
	}
}

func TestCheckLeavesOutAResultThatNobodyWillRead(t *testing.T) {
	w := newWorld(t)
	ref := w.start()
	w.work(withQuote(w, oldQuote{5}, pauses["sleep"], true))
	require.Empty(t, w.checkWorker(withQuote(w, newQuote{5}, pauses["sleep"], false)))

	require.NoError(t, ref.Cancel(t.Context(), w.db, ""))
	after := withQuote(w, newQuote{5}, pauses["sleep"], true)
	require.Empty(t, w.checkWorker(after))
	w.work(after)
	w.requireFailure(flow.ErrCancelled)
}

func TestCheckFindsASignalThatIsTakenLater(t *testing.T) {
	for name, beforeWait := range map[string]func(f *flow.Run){
		"after a sleep": pauses["sleep"],
		"after a step that follows another signal": func(f *flow.Run) {
			_, _ = flow.NewSignal[newQuote]("quote").Await(f, "first", 0)
			pauses["step"](f)
		},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			ref := w.start()
			worker := w.deploy(func(f *flow.Run, _ string) (string, error) {
				beforeWait(f)
				_, _ = flow.NewSignal[newQuote]("quote").Await(f, "second", 0)
				_, err := flow.NewSignal[newQuote]("quote").Await(f, "third", 0)
				return "", err
			})
			require.NoError(t, flow.NewSignal[newQuote]("quote").Send(t.Context(), w.db, ref, newQuote{1}))
			w.work(worker)
			require.Empty(t, w.checkWorker(worker))

			require.NoError(t, flow.NewSignal[oldQuote]("quote").Send(t.Context(), w.db, ref, oldQuote{2}))
			require.Len(t, w.checkWorker(worker), 1)
			w.work(worker, day)
			w.requireHeld("does not fit")
		})
	}
}
