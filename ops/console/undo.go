package console

import (
	"slices"

	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/internal/operating/selection"
	"github.com/countersign/countersign/ops"
)

// The console undoes a flow that has advanced since the operator saw it, because a busy flow runs again while the
// operator types a reason. A flow that was seen waiting for a signal is the exception. The operator may have chosen it
// for that wait, as with an unpaid order, and the payment can come while the form is open.

// isUndoOfWaitingFlow reports whether the action undoes a flow that the operator has seen waiting for a signal.
func isUndoOfWaitingFlow(action ops.Action, seen ops.Item) bool {
	return action == ops.Undo && seen.Wait == string(jobwait.Signal)
}

// pinWaitingFlows returns the items, in which each flow of [isUndoOfWaitingFlow] has lost the mark with which
// [ops.Decision].MayHaveAdvanced tolerates an advance. Such a flow has changed once it has run or its wait has ended.
func pinWaitingFlows(action ops.Action, items []ops.Item) []ops.Item {
	pinned := slices.Clone(items)
	for i, seen := range pinned {
		if isUndoOfWaitingFlow(action, seen) {
			pinned[i].Seen = selection.WithUndo(seen.Seen, "")
		}
	}
	return pinned
}
