package story

import (
	"fmt"
	"strings"

	"github.com/countersign/countersign/occurrence"
)

// The store accepts a cancellation before it knows whether the flow will be undone. This file says what can happen
// instead.

const (
	noteOfOvertaken = "It was cancelled, but an irreversible step has succeeded. " +
		"Nothing is undone, and it ends instead of beginning another round."
	warningOfHeld = "It is held, and can stay held with its steps not undone, " +
		"until you fix the cause and retry it, or give its step an outcome."
	warningOfHeldChild = "It waits for a child that is held. " +
		"That child can stay held, and this flow's steps are not undone until it has ended."
	warningOfDoubt = "One of its calls is in doubt, and its steps are not undone until that call is settled."
)

// undoWarning returns the UndoWarning for the item of an unfinished flow.
func (h *history) undoWarning() string {
	switch {
	case h.isOvertaken():
		return noteOfOvertaken
	case h.IsIrreversible: // the store refuses the undo, and says why
		return ""
	case !h.job.HeldSince.IsZero():
		return strings.TrimSpace(h.irreversibleUnderWay() + " " + warningOfHeld)
	case h.awaitsHeldChild():
		return strings.TrimSpace(h.irreversibleUnderWay() + " " + warningOfHeldChild)
	case h.awaitsCallInDoubt():
		return strings.TrimSpace(h.irreversibleUnderWay() + " " + warningOfDoubt)
	}
	return h.irreversibleUnderWay()
}

// awaitsHeldChild reports whether the flow's current wait is for a held child. A claim outdates a wait.
func (h *history) awaitsHeldChild() bool {
	return h.Wait != nil && h.Wait.Epoch == h.job.Epoch && h.Wait.HeldChild != ""
}

// awaitsCallInDoubt reports whether the flow waits for a call whose outcome is unknown. While the flow runs, such a
// call can simply be under way.
func (h *history) awaitsCallInDoubt() bool {
	if h.job.State == occurrence.InProgress {
		return false
	}
	for _, s := range h.Steps {
		if s.Outcome == nil && s.IsInDoubt() {
			return true
		}
	}
	return false
}

// irreversibleUnderWay warns of an irreversible step whose outcome a cancelled flow waits for, or returns "". It
// follows the rules of package flow, which tries no other step again: a failed transaction has had no effect, for
// example.
func (h *history) irreversibleUnderWay() string {
	if h.Undoing != nil {
		return ""
	}
	for _, s := range h.Steps {
		maySucceed := s.Outcome == nil && (s.IsBegun || s.IsInDoubt() || s.Child != nil)
		if s.IsIrreversible && maySucceed {
			return fmt.Sprintf("Its irreversible step %q is under way, and is finished first. "+
				"If that step succeeds, the flow goes on, and nothing is undone.", s.Name)
		}
	}
	return ""
}
