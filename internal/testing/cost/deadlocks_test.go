package cost_test

import (
	"strconv"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// costOfLookForDeadlocks has n parents that hold order keys, for which other flows wait. No worker runs their children.
func costOfLookForDeadlocks(t *testing.T, n int) readCost {
	t.Helper()
	db := openMetered(t, "memory")
	s := db.newProcess()
	worker := occurrence.NewWorker(s, countersign.DefaultScope(), occurrence.WorkerOptions{})
	parentFlow.Handle(worker, func(f *flow.Run, n int) (int, error) {
		child, _ := childFlow.StartChild(f, "child", n, flow.OrderKey("shared"))
		return child.Wait(f, "wait")
	})
	for i := range 2 * n {
		_, err := parentFlow.Start(t.Context(), s, i, &occurrence.RecordOptions{OrderKey: strconv.Itoa(i % n)})
		require.NoError(t, err)
	}
	_, err := worker.RunDue(t.Context())
	require.NoError(t, err)
	return db.costOf(func() {
		status, err := ops.Status(t.Context(), s)
		require.NoError(t, err)
		require.Equal(t, n, status[1].Waits.AwaitingChildren)
		page, err := ops.List(t.Context(), s, ops.Filter{})
		require.NoError(t, err)
		require.Empty(t, page.Items)
	})
}

func TestLookForDeadlocksSharesItsReadsAmongParents(t *testing.T) {
	few := costOfLookForDeadlocks(t, 20)
	many := costOfLookForDeadlocks(t, 100)
	assert.LessOrEqual(t, many.statements, few.statements+2, "only a larger count can take another round")
	assert.LessOrEqual(t, many.rows, 5*few.rows)
}
