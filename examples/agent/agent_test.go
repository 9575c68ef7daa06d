package main

import (
	"log/slog"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const turnOfProposal = 2

// A world has one agent, which waits for its approval.
type world struct {
	*countersigntest.Database[*memory.Store]
	db       *memory.Store
	worker   *occurrence.Worker
	provider *provider
	agent    flow.Ref[string]
}

func newWorld(t testing.TB, budget int) *world {
	w := &world{Database: countersigntest.Memory(t), provider: startProvider(0)}
	t.Cleanup(w.provider.Close)
	w.db = w.Open()
	w.worker = occurrence.NewWorker(w.db, countersign.DefaultScope(), occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)})
	handleAgents(w.worker, client{w.provider.URL})
	var err error
	w.agent, err = agent.Start(t.Context(), w.db, Task{Messages: task.Messages, Budget: budget}, nil)
	require.NoError(t, err)
	require.Len(t, w.RunFlows(w.worker), 1)
	return w
}

func TestCrashRepeatsNoToolAndAtMostOneCall(t *testing.T) {
	countersigntest.CrashFlows(t, func(t testing.TB) (books any) {
		w := newWorld(t, task.Budget)
		require.NoError(t, approval(turnOfProposal).Send(t.Context(), w.db, w.agent, true))
		w.FinishFlows(w.worker)

		requests, tools := w.provider.readBooks()
		billed := 0
		for _, n := range requests {
			billed += n
		}
		assert.LessOrEqual(t, billed, len(script)+1)
		return tools
	})
}

func TestToolNeedsItsApproval(t *testing.T) {
	for name, isRefused := range map[string]bool{"the person refuses": true, "nobody answers": false} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t, task.Budget)
			if isRefused {
				require.NoError(t, approval(turnOfProposal).Send(t.Context(), w.db, w.agent, false))
				var tooLate *flow.TooLateError
				assert.ErrorAs(t, approval(turnOfProposal).Send(t.Context(), w.db, w.agent, true), &tooLate)
			}
			w.FinishFlows(w.worker)
			_, tools := w.provider.readBooks()
			assert.Equal(t, []string{"read-log", "save-report"}, tools)
		})
	}
}

func TestBudgetCountsThroughAllRounds(t *testing.T) {
	w := newWorld(t, 45)
	require.NoError(t, approval(turnOfProposal).Send(t.Context(), w.db, w.agent, true))
	w.FinishFlows(w.worker)

	_, err := w.agent.Wait(t.Context(), w.db)
	assert.ErrorIs(t, err, errOverBudget)
	requests, _ := w.provider.readBooks()
	assert.Equal(t, []int{1, 1, 1, 0}, requests)
	status, err := progress.Read(t.Context(), w.db, w.agent)
	require.NoError(t, err)
	assert.Equal(t, Progress{Turn: 3, Spent: 45}, status)
}
