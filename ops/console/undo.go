package console

import (
	"context"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/audit"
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

// outdatedToken is a Seen that no record has.
const outdatedToken = "outdated"

// outdateUndone keeps "End without undoing" from dropping the undo that a colleague has asked for after the time known.
// A flow's token shows an undo only after the flow's next run, so the function looks in the audit log. It replaces the
// Seen of such items, which then count as changed. It returns the time up to which it has read the log.
//
// It does nothing for other actions. Without a known time, every undo in the log counts.
func (s operatorStore) outdateUndone(ctx context.Context, action ops.Action, known time.Time, items []ops.Item) (time.Time, error) {
	if action != ops.Abort {
		return known, nil
	}
	ctx, cancel := context.WithTimeout(ctx, s.timeout)
	defer cancel()
	isUndone := map[countersign.Subject]bool{}
	readUntil := known
	req := audit.ListActs{Since: known, Limit: audit.MaxPageLimit}
	for {
		page, err := s.db.ListActs(ctx, req)
		if err != nil {
			return known, err
		}
		for _, act := range page.Acts {
			if act.Action == string(ops.Undo) && act.At.After(known) {
				isUndone[act.Subject] = true
			}
			readUntil = act.At
		}
		if page.Next == "" {
			break
		}
		req.After = page.Next
	}
	for n := range items {
		if isUndone[items[n].Subject] {
			items[n].Seen = outdatedToken
		}
	}
	return readUntil, nil
}
