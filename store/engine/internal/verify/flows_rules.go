package verify

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
	queuerules "github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/receipt"
)

// The details of these rules have no number that ordinary work changes, so that each look at a busy flow finds the same violation.

var stepKinds = []flowstore.Kind{
	flowstore.KindTx, flowstore.KindStep, flowstore.KindCall, flowstore.KindSleep,
	flowstore.KindAwait, flowstore.KindSince, flowstore.KindChild, flowstore.KindWait, flowstore.KindFirst,
}

func hasEnded(job queuerules.Item) bool {
	return job.State == occurrence.Completed || job.State == occurrence.Cancelled
}

// checkFlow returns the first rule that a flow's job and its history break among themselves, or "".
func checkFlow(job queuerules.Item, stored storedFlow) (rule, detail string) {
	h := stored.History
	switch {
	case job.State == occurrence.Quarantined:
		return "flow_quarantined", "it is quarantined, so it has lost its order key and nobody runs it: retry it"
	case h.IsErased && !hasEnded(job):
		return "flow_history", "it is unfinished, and an entry of its history is empty"
	case h.IsErased: // an erasure can be under way
		return "", ""
	}
	if detail := cmp.Or(checkRounds(h), checkEarlierSteps(h)); detail != "" {
		return "flow_rounds", detail
	}
	if detail := cmp.Or(checkSteps(h), checkWinners(h)); detail != "" {
		return "flow_steps", detail
	}
	if detail := cmp.Or(checkSignals(h), checkInbox(stored), checkClosed(stored)); detail != "" {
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
		if detail := checkKind(step); detail != "" {
			return detail
		}
		switch {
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
	counted := h.Head.Steps
	if h.Round.IsLater() {
		counted = h.RoundSteps
	}
	if count < counted {
		return "its last step is missing, and could be made again"
	}
	return ""
}

func checkKind(step flowstore.Step) string {
	switch {
	case !slices.Contains(stepKinds, step.Kind):
		return fmt.Sprintf("the kind %q of step %q is unknown", step.Kind, step.Name)
	case (step.Kind == flowstore.KindChild) != (step.Child != nil):
		return fmt.Sprintf("the child of step %q does not fit its kind", step.Name)
	}
	return ""
}

func checkSignals(h flowstore.History) string {
	names := map[int]string{} // by position
	last := 0
	for _, signal := range h.Signals {
		next := max(last, h.Round.Signals) + 1
		hasCarriedOver := signal.Position > last && signal.Position <= h.Round.Signals // earlier rounds have left gaps
		if signal.Position != next && !hasCarriedOver {
			return fmt.Sprintf("signal %q has position %d, where %d is expected", signal.Name, signal.Position, next)
		}
		last = signal.Position
		names[last] = signal.Name
	}
	if len(h.Signals) != h.Head.Signals-h.Round.Spent || max(last, h.Round.Signals) != h.Head.Signals {
		return "it has not as many signals as it counts"
	}
	isTaken := map[int]bool{}
	for _, step := range h.Steps {
		if step.Outcome == nil || step.Outcome.Signal == 0 {
			continue
		}
		position := step.Outcome.Signal
		name, exists := names[position]
		mayBeDismissed := step.Outcome.Operator != "" && h.Round.Dismissed != nil // before release 1d212f7b has given the outcome
		switch {
		case !exists && mayBeDismissed:
		case !exists || !canTake(step, name):
			return fmt.Sprintf("step %q has taken a signal that does not exist", step.Name)
		case isTaken[position]:
			return fmt.Sprintf("step %q has taken the signal of an earlier step", step.Name)
		}
		isTaken[position] = true
	}
	return checkClosings(h)
}

// canTake reports whether the outcome of a step can be a signal with this name.
func canTake(step flowstore.Step, signal string) bool {
	if step.Kind != flowstore.KindFirst {
		return step.Of == signal
	}
	return step.Outcome.Winner.Signal == signal || isGivenWithoutWinner(step)
}

// isGivenWithoutWinner reports whether an operator has ended a First, and no source counts as its winner. Release 1d212f7b names none.
func isGivenWithoutWinner(step flowstore.Step) bool {
	return step.Outcome.Operator != "" && step.Outcome.Winner == flowstore.Source{}
}

// checkWinners verifies that each First which has a result has got it from a signal or from a child, and that each
// wait for children which has an error is an All with a failed child.
func checkWinners(h flowstore.History) string {
	hasChildEnded := map[string]bool{}
	hasChildFailed := false
	for _, step := range h.Steps { // a child comes before the First that waits for it
		hasChildEnded[step.Name] = step.Child != nil && step.Outcome != nil
		hasChildFailed = hasChildFailed || (step.Child != nil && step.HasFailed())
		if step.Kind == flowstore.KindWait && step.HasFailed() && (!step.EndsAtFailure || !hasChildFailed) {
			return fmt.Sprintf("step %q has an error that is not that of a child in an All", step.Name)
		}
		if step.Kind != flowstore.KindFirst || step.Outcome == nil || isGivenWithoutWinner(step) {
			continue
		}
		switch winner := step.Outcome.Winner; {
		case winner == flowstore.Source{} && step.HasSucceeded():
			return fmt.Sprintf("step %q has neither a winner nor an error", step.Name)
		case winner.Child != "" && !hasChildEnded[winner.Child], winner.Signal != "" && step.Outcome.Signal == 0:
			return fmt.Sprintf("the winner of step %q does not exist", step.Name)
		}
	}
	return ""
}

func checkClosings(h flowstore.History) string {
	isClosing := map[flowstore.Closing]bool{}
	for _, step := range h.Steps {
		if step.IsClosing && step.Kind == flowstore.KindAwait {
			isClosing[flowstore.Closing{Signal: step.Of, Step: step.Key()}] = true
		}
	}
	for _, closing := range h.Closings {
		if closing.Step != "" && !isClosing[closing] {
			_, step := flowstore.ParseStepKey(closing.Step)
			return fmt.Sprintf("signal %q is closed by step %q, which does not wait for it", closing.Signal, step)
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
	case !hasEnded(job) && !h.Round.IsLater():
		return "it is listed with unread signals, and has not ended"
	case h.Dismissed != nil:
		return "it is listed with unread signals, which were dismissed"
	case hasEnded(job) && listed.Signals == len(h.Unread()):
		return ""
	case h.End == nil && fitsOverlooked(h, listed.Signals): // release 1d212f7b leaves the entry when it cancels the job
		return ""
	}
	return "it is listed with another number of unread signals than it has"
}

// fitsOverlooked reports whether a flow can be listed with so many overlooked signals. Release 1d212f7b does not lower that number
// when an operator's outcome takes one of them.
func fitsOverlooked(h flowstore.History, listed int) bool {
	overlooked := len(slices.DeleteFunc(h.Overlooked(), func(s flowstore.Signal) bool { return s.MayBeUnread }))
	given := 0
	for _, step := range h.Steps {
		if step.Outcome != nil && step.Outcome.Operator != "" && step.Outcome.Signal > 0 {
			given++
		}
	}
	return h.Round.IsLater() && listed >= overlooked && listed <= overlooked+given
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
	wasOpen := func(step flowstore.Step) bool { return step.Outcome == nil || step.Outcome.Operator != "" }
	// Release 1d212f7b drops the mark of a First from the head, and counts each of its children that ends.
	mayBeFirst := slices.ContainsFunc(h.Steps, func(step flowstore.Step) bool { return step.Kind == flowstore.KindFirst && wasOpen(step) })
	if mayBeFirst && h.Wait.Sleep == "" && h.Wait.Missing <= 1 {
		return ""
	}
	isAwaited := func(step flowstore.Step) bool {
		isOfSignal := step.Kind == flowstore.KindAwait && step.Of == h.Wait.Signal
		return (isOfSignal && wasOpen(step)) || step.Key() == h.Wait.Sleep
	}
	if h.Wait.IsFirst && mayBeFirst {
		return "it waits for the first of its sources, and counts several"
	}
	needsStep := h.Wait.Signal != "" || h.Wait.Sleep != "" || h.Wait.IsFirst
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
	isOpenAll := func(step flowstore.Step) bool { return step.EndsAtFailure && step.Outcome == nil }
	if h.Wait.EndsAtFailure && !slices.ContainsFunc(h.Steps, isOpenAll) {
		return "it waits for all of its children, and its step is missing"
	}
	return ""
}

// A storedFlow is a history together with the receipts that only lead to its parts.
type storedFlow struct {
	flowstore.History
	inbox       map[string]flowstore.InboxEntry // by the name in the key
	closedOrder map[string]flowstore.Closed     // the same
}

func decodeFlow(receipts []receipt.Receipt) (storedFlow, error) {
	history, err := flowstore.Decode(receipts)
	if err != nil {
		return storedFlow{}, err
	}
	f := storedFlow{History: history, inbox: map[string]flowstore.InboxEntry{}, closedOrder: map[string]flowstore.Closed{}}
	for _, r := range receipts {
		switch kind, name, _ := jobstep.Parse(r.Key.Effect); {
		case len(r.Response) == 0:
		case kind == jobstep.FlowInbox:
			f.inbox[name], err = flowstore.DecodeAs[flowstore.InboxEntry](r)
		case kind == jobstep.FlowClosedOrder:
			f.closedOrder[name], err = flowstore.DecodeAs[flowstore.Closed](r)
		}
		if err != nil {
			return storedFlow{}, err
		}
	}
	return f, nil
}

func isMarker(step flowstore.Step) bool {
	return step.Key() == flowstore.ContinuedName && step.Kind == flowstore.KindContinue
}

// checkRounds verifies that all receipts agree on the flow's round.
func checkRounds(h flowstore.History) string {
	round := h.Round
	isAhead := func(step flowstore.Step) bool { return step.Round > round.Number || isMarker(step) }
	switch {
	case round.Number < 1, round.Spent < 0, round.Spent > round.Signals, round.OverlookedUpTo > round.Signals, round.ClosedBefore > round.Closed:
		return "the counts of its round contradict each other"
	case slices.ContainsFunc(h.Steps, isAhead), h.Status != nil && h.Status.Round > round.Number, h.Input != nil && !round.IsLater():
		return "it has records of a round that has not begun, so an ended round could run again"
	case round.IsLater() && h.Input == nil:
		return "the input of its round is missing"
	case round.IsLater() && !slices.ContainsFunc(h.Earlier, isMarker):
		return fmt.Sprintf("its step %q is missing, so an older release could run its first round again", flowstore.ContinuedName)
	}
	return ""
}

// checkEarlierSteps verifies steps of ended rounds. Any of them can be deleted already.
func checkEarlierSteps(h flowstore.History) string {
	for _, step := range h.Earlier {
		switch detail := checkKind(step); {
		case isMarker(step):
		case detail != "":
			return fmt.Sprintf("in round %d, %s", step.Round, detail)
		case step.IsIrreversible:
			return fmt.Sprintf("step %q of round %d is irreversible, though its round has ended", step.Name, step.Round)
		case step.Child == nil && step.Round < h.Round.Number-1:
			return fmt.Sprintf("step %q of round %d was not deleted with its round", step.Name, step.Round)
		}
	}
	return ""
}

// checkInbox verifies that a run finds the signals of its round, and no others. Release 1d212f7b sends signals without an entry, which
// they get when they carry over.
func checkInbox(f storedFlow) string {
	listed := 0
	for _, signal := range f.Signals {
		entry, hasEntry := f.inbox[flowstore.InboxKey(signal.Position)]
		switch {
		case hasEntry && entry.Key == signal.Key:
			listed++
		case !hasEntry && signal.Position <= f.Round.Signals:
			return fmt.Sprintf("signal %q has carried over, and is not in its inbox", signal.Name)
		}
	}
	if listed < len(f.inbox) {
		return "its inbox has an entry without a signal"
	}
	return ""
}

// checkClosed verifies that each signal which stays closed has both of its receipts.
func checkClosed(f storedFlow) string {
	kept := 0
	for _, closed := range f.Closed {
		switch {
		case closed.Round >= f.Round.Number || closed.Number > f.Round.Closed:
			return fmt.Sprintf("signal %q is closed by a round that has not ended", closed.Signal)
		case f.closedOrder[flowstore.InboxKey(closed.Number)] != closed:
			return fmt.Sprintf("the closed signal %q is not in the list of those, so it would never be deleted", closed.Signal)
		case f.Round.Keeps(closed):
			kept++
		}
	}
	if kept != min(f.Round.Closed, flowstore.MostClosed) {
		return "it has not as many closed signals as it counts, so one could be sent again"
	}
	return ""
}
