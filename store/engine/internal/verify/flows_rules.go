package verify

import (
	"fmt"
	"slices"

	"github.com/countersign/countersign/internal/port/flowstore"
	"github.com/countersign/countersign/occurrence"
	queuerules "github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/receipt"
)

// The details of these rules have no number that ordinary work changes, so that each look at a busy flow finds the same violation.

var stepKinds = []flowstore.Kind{
	flowstore.KindTx, flowstore.KindStep, flowstore.KindCall, flowstore.KindSleep,
	flowstore.KindAwait, flowstore.KindSince, flowstore.KindChild, flowstore.KindWait,
}

func hasEnded(job queuerules.Item) bool {
	return job.State == occurrence.Completed || job.State == occurrence.Cancelled
}

// checkFlow returns the first rule that a flow's job and its history break among themselves, or "".
func checkFlow(job queuerules.Item, h flowstore.History) (rule, detail string) {
	switch {
	case job.State == occurrence.Quarantined:
		return "flow_quarantined", "it is quarantined, so it has lost its order key and nobody runs it: retry it"
	case h.IsErased && !hasEnded(job):
		return "flow_history", "it is unfinished, and an entry of its history is empty"
	case h.IsErased: // an erasure can be under way
		return "", ""
	}
	if detail := checkSteps(h); detail != "" {
		return "flow_steps", detail
	}
	if detail := checkSignals(h); detail != "" {
		return "flow_signals", detail
	}
	if detail := checkEnd(job, h.Head); detail != "" {
		return "flow_end", detail
	}
	if detail := checkWait(job, h); detail != "" {
		return "flow_wait", detail
	}
	return "", ""
}

func checkSteps(h flowstore.History) string {
	count := 0
	undoNames := map[string]bool{}
	for _, step := range h.Steps { // the undos come last
		isUndo := flowstore.IsUndo(step.Name)
		switch {
		case !slices.Contains(stepKinds, step.Kind):
			return fmt.Sprintf("the kind %q of step %q is unknown", step.Kind, step.Name)
		case (step.Kind == flowstore.KindChild) != (step.Child != nil):
			return fmt.Sprintf("the child of step %q does not fit its kind", step.Name)
		case isUndo && (step.Position != 0 || !undoNames[step.Name]):
			return fmt.Sprintf("%q is the undo of no step", step.Name)
		case isUndo && h.Undoing == nil:
			return fmt.Sprintf("it has %q, and could still go forward", step.Name)
		case isUndo:
			undoNames[flowstore.UndoName(step.Name)] = step.Child != nil // a retry replaces a child that has failed
			continue
		case step.Position != count+1:
			return fmt.Sprintf("step %q has position %d, where %d is expected", step.Name, step.Position, count+1)
		}
		count++
		undoNames[flowstore.UndoName(step.Name)] = true
	}
	if count < h.Head.Steps {
		return "its last step is missing, and could be made again"
	}
	return ""
}

func checkSignals(h flowstore.History) string {
	for i, signal := range h.Signals {
		if signal.Position != i+1 {
			return fmt.Sprintf("signal %q has position %d, where %d is expected", signal.Name, signal.Position, i+1)
		}
	}
	if len(h.Signals) != h.Head.Signals {
		return "it has not as many signals as it counts"
	}
	isTaken := map[int]bool{}
	for _, step := range h.Steps {
		if step.Outcome == nil || step.Outcome.Signal == 0 {
			continue
		}
		position := step.Outcome.Signal
		switch {
		case position < 0 || position > len(h.Signals) || h.Signals[position-1].Name != step.Of:
			return fmt.Sprintf("step %q has taken a signal that does not exist", step.Name)
		case isTaken[position]:
			return fmt.Sprintf("step %q has taken the signal of an earlier step", step.Name)
		}
		isTaken[position] = true
	}
	return checkClosings(h)
}

func checkClosings(h flowstore.History) string {
	isClosing := map[flowstore.Closing]bool{}
	for _, step := range h.Steps {
		if step.IsClosing && step.Kind == flowstore.KindAwait {
			isClosing[flowstore.Closing{Signal: step.Of, Step: step.Name}] = true
		}
	}
	for _, closing := range h.Closings {
		if closing.Step != "" && !isClosing[closing] {
			return fmt.Sprintf("signal %q is closed by step %q, which does not wait for it", closing.Signal, closing.Step)
		}
	}
	return ""
}

// checkUnread verifies a flow's entry in the list of those with unread signals. It can be missing, because release 1d212f7b writes none.
func checkUnread(job queuerules.Item, h flowstore.History, entry *receipt.Receipt) string {
	if entry == nil || h.IsErased {
		return ""
	}
	listed, err := flowstore.DecodeUnreadEntry(*entry)
	switch {
	case err != nil:
		return err.Error()
	case !hasEnded(job):
		return "it is listed with unread signals, and has not ended"
	case h.Dismissed != nil:
		return "it is listed with unread signals, which were dismissed"
	case listed.Signals != len(h.Unread()):
		return "it is listed with another number of unread signals than it has"
	}
	return ""
}

// jobStates has the state of a flow's job after each end.
var jobStates = map[flowstore.State]occurrence.State{
	flowstore.Completed: occurrence.Completed,
	flowstore.Failed:    occurrence.Completed,
	flowstore.Cancelled: occurrence.Cancelled,
}

func checkEnd(job queuerules.Item, head flowstore.Head) string {
	switch {
	case head.Undoing != nil && head.IsIrreversible:
		return "it is being undone after an irreversible step"
	case head.End == nil && job.State == occurrence.Completed:
		return "its job is completed, and the flow has not ended"
	case head.End == nil: // CancelOccurrence leaves the history as it is
		return ""
	case jobStates[head.End.State] != job.State:
		return fmt.Sprintf("its end %q does not fit the state of its job", head.End.State)
	case (head.End.State == flowstore.Completed) != (head.End.Failure == nil):
		return fmt.Sprintf("its end %q does not fit its outcome", head.End.State)
	case head.Undoing != nil && head.Undoing.State != head.End.State:
		return fmt.Sprintf("its end %q is not that for which it was undone", head.End.State)
	}
	return ""
}

// checkWait verifies that a waiting flow has the step that it waits in, and that the end of its last child will wake it.
func checkWait(job queuerules.Item, h flowstore.History) string {
	if h.Wait == nil || h.Wait.Epoch != job.Epoch || job.State != occurrence.Waiting {
		return ""
	}
	isAwaited := func(step flowstore.Step) bool {
		wasOpen := step.Outcome == nil || step.Outcome.Operator != ""
		isOfSignal := step.Kind == flowstore.KindAwait && step.Of == h.Wait.Signal
		return (isOfSignal && wasOpen) || step.Name == h.Wait.Sleep
	}
	needsStep := h.Wait.Signal != "" || h.Wait.Sleep != ""
	if needsStep && !slices.ContainsFunc(h.Steps, isAwaited) {
		return "it waits, and its step is missing"
	}
	open := 0
	given := 0 // an operator's outcome wakes the flow, and leaves the count as it is
	for _, step := range h.Steps {
		switch {
		case step.Child == nil || step.Child.AwaitedIn != h.Wait.Epoch:
		case step.Outcome == nil:
			open++
		case step.Outcome.Operator != "":
			given++
		}
	}
	if h.Wait.Missing < open || h.Wait.Missing > open+given {
		return "it waits for another number of children than it counts"
	}
	return ""
}
