package main

import (
	"context"
	"fmt"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestCrashRepeatsNoToolAndAtMostOneCall(t *testing.T) {
	skipUnlessThorough(t)
	countersigntest.CrashFlows(t, func(t testing.TB) any {
		w := newWorld(t)
		calls := []Call{{Tool: "read-log"}, {Tool: "roll-back"}, {Tool: "drop-table"}}
		w.provider.script = []Answer{{Text: "Let me see.", Calls: calls, Cents: 1}, {Text: "It works.", Cents: 1}}
		w.mustPut("")
		w.RunFlows(w.Worker)
		w.mustPut("/approved/" + w.column("SELECT call_id FROM transcript WHERE tool = 'roll-back'")[0])
		w.FinishFlows(w.Worker)

		books := w.provider.readBooks()
		assert.LessOrEqual(t, books.turns[1]+books.turns[2], 3)
		assert.Equal(t, []string{"read-log", "roll-back"}, books.tools)
		assert.Equal(t, "done", w.storedState())
		return w.progress()
	})
}

func TestFailureMarksTheRowDespiteACrash(t *testing.T) {
	countersigntest.CrashFlows(t, func(t testing.TB) any {
		w := newWorld(t)
		w.faults["/messages"] = answerWith(http.StatusBadRequest)
		w.mustPut("")
		w.FinishFlows(w.Worker)
		assert.Equal(t, "stopped", w.storedState())
		return w.progress()
	})
}

func TestToolNeedsItsApproval(t *testing.T) {
	for name, isDenied := range map[string]bool{"the person denies it": true, "nobody answers": false} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			call := w.propose()
			if isDenied {
				w.mustPut("/denied/" + call)
			}
			w.FinishFlows(w.Worker)
			assert.Equal(t, http.StatusConflict, w.put("/approved/"+call))
			assert.Equal(t, []string{"read-log", "read-metrics", "save-report"}, w.provider.readBooks().tools)
			assert.Equal(t, "Error: the call was not approved", w.outputOf("roll-back"))
		})
	}
}

func TestBudgetCountsThroughAllRounds(t *testing.T) {
	w := newWorld(t)
	w.budget = 45
	w.approveAndFinish()
	_, err := agent.Ref(demoRun).Wait(t.Context(), w.db)
	assert.ErrorIs(t, err, errOverBudget)
	assert.Equal(t, map[int]int{1: 1, 2: 1, 3: 1}, w.provider.readBooks().turns)
	assert.Equal(t, "stopped", w.storedState())
}

func TestDeploymentCanGuardOtherTools(t *testing.T) {
	w := newWorld(t)
	w.provider.script = []Answer{
		{Calls: []Call{{Tool: "read-log"}, {Tool: "roll-back"}}},
		{Calls: []Call{{Tool: "read-log"}}},
		{Text: "It works."},
	}
	first := w.propose()

	w.service = w.newProcess(app.Both)
	w.harmlessTools = []string{"roll-back"}
	held, err := flow.Check(t.Context(), w.Worker)
	require.NoError(t, err)
	require.Empty(t, held)
	w.mustPut("/approved/" + first)
	w.mustPut("/denied/" + w.propose())
	w.FinishFlows(w.Worker)
	assert.Equal(t, []string{"read-log", "roll-back"}, w.provider.readBooks().tools)
}

func TestModelCanRepeatACallWithMalformedJSON(t *testing.T) {
	w := newWorld(t)
	call := Call{Tool: "read-log", Input: `{"a": 1, "a":`}
	w.provider.script = []Answer{{Calls: []Call{call, call}}, {Text: "It works."}}
	w.mustPut("")
	w.FinishFlows(w.Worker)
	assert.Equal(t, []string{"read-log", "read-log"}, w.provider.readBooks().tools)
}

func TestCallIDBeginsWithItsTool(t *testing.T) {
	w := newWorld(t)
	assert.Regexp(t, `^roll-back-[0-9a-f]{32}$`, w.propose())

	w = newWorld(t)
	w.provider.script = []Answer{{Calls: []Call{{Tool: "../ä?" + strings.Repeat("x", 300)}}}, {Text: "It works."}}
	w.approveAndFinish()
	assert.Equal(t, "done", w.storedState(), "the model can name any tool")
}

func TestOnlyAHarmlessToolIsGivenUp(t *testing.T) {
	w := newWorld(t)
	w.faults["/tools"] = answerWith(http.StatusBadGateway)
	w.mustPut("/approved/" + w.propose())
	assert.Contains(t, w.outputOf("read-log"), "status 502")
	for range 12 {
		countersigntest.Work(t, w.Worker)
		w.Advance(time.Hour)
	}
	assert.NotZero(t, countersigntest.Jobs[ToolUse](t, w.db, tool.Trigger(), 3)[2].HeldSince)
}

func TestRepeatedAttemptReplacesItsDraft(t *testing.T) {
	w := newWorld(t)
	w.mustPut("")
	for _, text := range []string{"First, I", "Let me"} {
		w.faults["/messages"] = func(out http.ResponseWriter, _ *http.Request) {
			sendJSON(out, chunk{Answer: Answer{Text: text}}) // and then the connection breaks
		}
		countersigntest.Work(t, w.Worker)
		assert.Equal(t, []Message{{Turn: 1, Role: "model", Text: text, IsDraft: true}}, w.progress().Messages[1:])
		w.Advance(time.Minute)
	}
	clear(w.faults)
	w.propose()
	w.draftWriter(t.Context(), Turn{Run: demoRun, Number: 1})("from a worker that has lost its lease")
	assert.Equal(t, Message{Turn: 1, Role: "model", Text: script[0].Text, Cents: 2}, w.progress().Messages[1])
}

func TestThrottlePausesAllCallsAndUsesNoAttempt(t *testing.T) {
	w := newWorld(t)
	var refusals atomic.Int32
	w.faults["/messages"] = func(out http.ResponseWriter, r *http.Request) {
		refusals.Add(1)
		answerWith(http.StatusTooManyRequests)(out, r)
	}
	w.mustPut("")
	w.RunFlowsFor(w.Worker, 15*time.Minute+30*time.Second)
	assert.EqualValues(t, 16, refusals.Load())

	w.addDocuments("One.")
	w.startPipeline("first", 10)
	countersigntest.Work(t, w.Worker)
	assert.Zero(t, w.provider.readBooks().summaries)

	clear(w.faults)
	w.approveAndFinish()
	assert.Equal(t, books{turns: eachTurnOnce, summaries: 1, tools: allTools}, w.provider.readBooks())
}

func TestStopMarksTheRowAtOnce(t *testing.T) {
	for name, prepare := range map[string]func(*world){
		"before the first step":   func(*world) {},
		"during an approval":      func(w *world) { w.propose() },
		"right after an approval": func(w *world) { w.mustPut("/approved/" + w.propose()) },
		"during a throttle": func(w *world) {
			w.faults["/messages"] = answerWith(http.StatusTooManyRequests)
			countersigntest.Work(w.t, w.Worker)
			clear(w.faults)
		},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			w.mustPut("")
			prepare(w)
			before := w.provider.readBooks()
			w.mustPut("/stopped")
			assert.Equal(t, "stopped", w.storedState())

			w.FinishFlows(w.Worker)
			w.mustPut("/stopped")
			assert.Equal(t, before, w.provider.readBooks())
			assert.Empty(t, countersigntest.UnreadSignals(t, w.Worker))
		})
	}
}

func TestTranscriptHasAToolThatRanDuringTheStop(t *testing.T) {
	w := newWorld(t)
	w.mustPut("/approved/" + w.propose())
	w.faults["/tools"] = func(out http.ResponseWriter, r *http.Request) {
		assert.Equal(t, http.StatusNoContent, w.put("/stopped"))
		w.provider.ServeHTTP(out, r)
	}
	w.FinishFlows(w.Worker)
	assert.Equal(t, "Done.", w.outputOf("roll-back"))
}

func TestUserSeesAnOperatorsCancellation(t *testing.T) {
	for _, hasBegun := range []bool{false, true} {
		w := newWorld(t)
		w.mustPut("")
		if hasBegun {
			w.propose()
		}
		require.NoError(t, agent.Ref(demoRun).Cancel(t.Context(), w.db, "too expensive"))
		w.FinishFlows(w.Worker)
		assert.Equal(t, "stopped", w.progress().State)
	}
}

// backUp returns a world with a copy of the database as it is now, and with the same provider.
func (w *world) backUp() *world {
	path := filepath.Join(w.t.TempDir(), "backup.db")
	_, err := w.db.DB().Exec("VACUUM INTO ?", path)
	require.NoError(w.t, err)
	open := func(ctx context.Context, o countersigntest.Options) (*sqlite.Store, error) {
		return sqlite.Open(ctx, path, &sqlite.Options{Clock: o.Clock, Faults: o.Faults})
	}
	restored := newWorldOn(w.t, countersigntest.New(w.t, open))
	restored.Set(w.Now())
	restored.provider = w.provider
	return restored
}

func TestRestoreRepeatsNoTool(t *testing.T) {
	w := newWorld(t)
	countersigntest.Work(t, w.Worker) // gives the store its id
	beforeStart := w.backUp()
	w.propose()
	beforeApproval := w.backUp()
	w.approveAndFinish()

	w.provider.script = slices.Clone(script)
	w.provider.script[0].Calls = []Call{script[0].Calls[1], script[0].Calls[0]}
	for _, restored := range []*world{beforeStart, beforeApproval} {
		restored.approveAndFinish()
		assert.Equal(t, "done", restored.storedState())
		assert.Equal(t, allTools, w.provider.readBooks().tools)
	}
}

func TestAnotherCallInheritsNothingAfterARestore(t *testing.T) {
	w := newWorld(t)
	countersigntest.Work(t, w.Worker) // gives the store its id
	restored := w.backUp()
	lost := w.propose()
	w.approveAndFinish()

	w.provider.script = slices.Clone(script)
	w.provider.script[1].Calls = []Call{{Tool: "roll-back", Input: "release 40"}}
	restored.propose()
	assert.Equal(t, http.StatusNotFound, restored.put("/approved/"+lost))
	restored.approveAndFinish()
	assert.ElementsMatch(t, append([]string{"roll-back"}, allTools...), w.provider.readBooks().tools)
}

func TestToolsRunInParallel(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		begun := w.slowDown("/tools", 20*time.Second)
		w.mustPut("")
		w.runInBackground(w.service)
		time.Sleep(10 * time.Second)
		assert.EqualValues(t, 2, begun.Load())
	})
}

func TestStopInterruptsTheModelInAnotherProcess(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		begun := w.slowDown("/messages", time.Minute)
		w.mustPut("")
		w.runInBackground(w.newProcess(app.Worker))
		time.Sleep(10 * time.Second)
		require.EqualValues(t, 1, begun.Load())
		w.mustPut("/stopped")
		time.Sleep(10 * time.Second)
		_, _, err := agent.Ref(demoRun).Result(t.Context(), w.db)
		assert.ErrorIs(t, err, flow.ErrCancelled)
	})
}

func TestShutdownCutsOffNoCall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const agents = 6
		w := newWorld(t)
		w.provider.script = []Answer{{Text: "It works."}}
		begun := w.slowDown("/messages", callTimeout-time.Second)
		for i := range agents {
			require.NoError(t, w.start(t.Context(), fmt.Sprint("ann/", i), demoPrompt))
		}
		shutDown := w.runInBackground(w.newProcess(app.Worker))
		time.Sleep(5 * time.Second)
		require.EqualValues(t, agents, begun.Load())
		shutDown()

		w.FinishFlows(w.Worker)
		assert.Len(t, w.column("SELECT id FROM runs WHERE state = 'done'"), agents)
		assert.Equal(t, map[int]int{1: agents}, w.provider.readBooks().turns)
	})
}
