package story

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops/internal/record"
	"github.com/countersign/countersign/ops/model"
)

// A history is that of one flow, with what is needed to explain its steps.
type history struct {
	flowstore.History
	job occurrence.Occurrence
	now time.Time

	undoes     map[string]string                // the names of the steps, by the stored names of their undos
	children   map[string]occurrence.Occurrence // by the keys of their steps; only those that were read
	childItems map[string]model.Item            // of the same children
	last       int                              // the position of the last step
	lastEpoch  uint64                           // in which a step was written

	// hasExactStates allows states of steps that [model.FlowStep] does not promise: see package display.
	hasExactStates bool
	// leftOutChildren has the names of the steps whose children the story neither reads nor shows.
	leftOutChildren map[string]bool
}

func (h *history) isLeftOut(s flowstore.Step) bool { return h.leftOutChildren[s.Name] }

func newHistory(o occurrence.Occurrence, now time.Time) (*history, error) {
	decoded, err := flowstore.Decode(o.Receipts)
	h := &history{History: decoded, job: o, now: now, undoes: map[string]string{}, children: map[string]occurrence.Occurrence{}, childItems: map[string]model.Item{}}
	for _, s := range h.Steps {
		h.last = max(h.last, s.Position)
		h.lastEpoch = max(h.lastEpoch, s.Epoch)
		h.undoes[flowstore.UndoName(s.Name)] = h.nameOf(s)
	}
	return h, err
}

// nameOf returns the name of a step, or of the step that an undo belongs to.
func (h *history) nameOf(s flowstore.Step) string { return cmp.Or(h.undoes[s.Name], s.Name) }

// childOf returns where the child is that a step has started.
func (h *history) childOf(s flowstore.Step) occurrence.ReadOccurrence {
	scope := h.job.Scope
	return occurrence.ReadOccurrence{Scope: scope, ID: occurrence.ID(scope, jobstep.FlowTrigger(s.Of), jobstep.ChildID(h.job.ID, s.Key()))}
}

// Some results of [history.stateOf].
const (
	wordsInDoubt  = "in doubt"
	wordsLeft     = "left without an outcome"
	wordsTimedOut = "timed out"
	wordsStuck    = "needs an operator"
	wordsAtLimit  = "can get no signal and does not time out, because the flow is at its limit"
)

// stateOf says in words how a step is. They have no colon, because the console finds the step's name before the last one.
func (h *history) stateOf(s flowstore.Step) string {
	switch {
	case h.isEmptied(s):
		return h.endOfChild(s)
	case hasTimedOut(s):
		return wordsTimedOut
	case s.HasSucceeded() && s.Kind == flowstore.KindFirst && winnerOf(s) != flowstore.Source{}:
		return "done, won by " + sourceInWords(winnerOf(s))
	case s.HasSucceeded() && s.Outcome.Signal > 0:
		return fmt.Sprint("done, with signal ", s.Outcome.Signal)
	case s.HasSucceeded():
		return stepDone
	case s.Outcome != nil:
		return "failed"
	case s.Kind == flowstore.KindSleep && h.isSleepOver(s):
		return stepDone
	case s.Child != nil:
		return h.stateOfChild(s)
	case s.Call.State == jobstep.Done:
		return "has happened, and has no result yet"
	case s.IsInDoubt() && h.job.State != occurrence.InProgress:
		return wordsInDoubt
	case record.HasEnded(h.job) || h.isLeftBehind(s):
		return wordsLeft
	case s.IsStuck && s.Retries == h.Retries:
		return wordsStuck
	case len(s.AwaitedSignals()) > 0 && h.isAtLimit():
		return wordsAtLimit
	case !s.Until.IsZero() && s.Kind != flowstore.KindStep:
		return "waits until " + s.Until.UTC().Format(time.RFC3339)
	case s.Kind == flowstore.KindAwait, s.Kind == flowstore.KindWait, s.Kind == flowstore.KindFirst:
		return "waits"
	}
	return "open"
}

// isSleepOver is needed because the end of a sleep is not stored.
func (h *history) isSleepOver(s flowstore.Step) bool {
	isInterrupted := h.Cancel != nil || h.job.State == occurrence.Cancelled
	switch {
	case h.hasRoundEnded(s), s.Position < h.last:
		return true
	case isInterrupted:
		return false
	}
	return !h.now.Before(s.Until)
}

// isAtLimit reports whether the flow is held, and its round takes no further signal.
func (h *history) isAtLimit() bool {
	size := h.Size(h.Round)
	size.Entries = h.last + len(h.Signals)
	return !h.job.HeldSince.IsZero() && size.IsFull()
}

func (h *history) isLeftBehind(s flowstore.Step) bool {
	return h.hasRoundEnded(s) || inspect.IsLeftBehind(h.Head, s, h.last)
}

// unread returns the positions of the signals that a flow has overlooked, or has ended without reading, also if those were dismissed.
func (h *history) unread() map[int]bool {
	positions := map[int]bool{}
	for _, s := range h.Unread() {
		positions[s.Position] = record.HasEnded(h.job) || h.Round.Overlooks(s)
	}
	return positions
}

func (h *history) stateOfChild(s flowstore.Step) string {
	child, isKnown := h.children[s.Key()]
	switch {
	case s.Child.IsOmitted:
		return "completed, with no room for its result"
	case s.Child.IsLost:
		return "ended without undoing"
	case !isKnown:
		return "started"
	case !child.HeldSince.IsZero():
		return "held"
	case record.HasEnded(child):
		return "ended"
	}
	return "started"
}

// openSteps returns the steps to which an operator can give an outcome. It follows the rules of the store, which has the last word.
func (h *history) openSteps() (open []model.OpenStep) {
	if record.HasEnded(h.job) {
		return nil
	}
	for _, s := range h.Steps {
		if h.isOpen(s) {
			open = append(open, model.OpenStep{
				Name: h.nameOf(s), IsUndo: flowstore.IsUndo(s.Name), Round: s.Round, NeedsError: s.Kind == flowstore.KindFirst && s.Misfit == 0,
			})
		}
	}
	return open[:min(len(open), maxItems)]
}

func (h *history) isOpen(s flowstore.Step) bool {
	isUndo := flowstore.IsUndo(s.Name)
	switch {
	case s.Outcome != nil && isUndo:
		isReplaced := slices.ContainsFunc(h.Steps, func(other flowstore.Step) bool { return other.Name == flowstore.UndoName(s.Name) })
		return s.Outcome.Failure != nil && !isReplaced // the child that was to undo the step has failed
	case s.Outcome != nil: // an operator's result may not fit the step's type
		return s.Outcome.Operator != "" && s.Epoch == h.lastEpoch && !h.job.HeldSince.IsZero()
	case s.Child != nil:
		return s.Child.IsLost
	case s.Call.State == jobstep.Open: // the call is resolved instead
		return false
	}
	return s.Kind != flowstore.KindSleep && s.Kind != flowstore.KindWait && !h.isLeftBehind(s)
}

// isAborted reports whether a flow was ended without undoing. Of a pruned one, that is not known.
func (h *history) isAborted() bool {
	return h.End == nil && h.job.State == occurrence.Cancelled && len(h.job.Payload) > 0
}

// correctItem corrects the actions of a flow's item, and notes what only its history knows.
func (h *history) correctItem(i *model.Item) {
	if record.HasEnded(h.job) {
		if h.isAborted() {
			record.AddNote(i, "It was ended at once, and its steps were not undone.")
		}
		if h.isOvertaken() && h.job.State == occurrence.Cancelled && h.End != nil {
			record.AddNote(i, "An irreversible step has overtaken its cancellation, so it has ended with its round, and nothing was undone.")
		}
		if h.isOvertaken() && h.job.State == occurrence.Completed {
			record.AddNote(i, "An irreversible step has overtaken its cancellation, so it has gone on, and nothing was undone.")
		}
		if unread := len(h.Unread()); unread > 0 && h.Dismissed == nil && i.Unread == 0 { // an older release has ended it, so no list has it
			record.DescribeUnread(i, unread)
			i.Seen = ""
		}
		return
	}
	i.UndoWarning = h.undoWarning()
	record.RemoveAction(i, model.GiveOutcome)
	if len(h.openSteps()) > 0 && h.job.State == occurrence.Waiting {
		i.Actions = slices.Insert(i.Actions, slices.Index(i.Actions, model.Undo), model.GiveOutcome)
	}
	if h.isGoingForward() && h.usesSignals() {
		i.Actions = slices.Insert(i.Actions, slices.Index(i.Actions, model.Undo), model.Signal)
	}
	if len(h.Overlooked()) > 0 && !slices.Contains(i.Actions, model.Dismiss) { // those that may be left unread are in no list, and can fill a round
		i.Actions = slices.Insert(i.Actions, slices.Index(i.Actions, model.Undo), model.Dismiss)
	}
	switch {
	case h.isOvertaken():
		record.AddNote(i, noteOfOvertaken)
	case h.IsIrreversible && h.Round.IsLater():
		record.AddNote(i, "An irreversible step has succeeded, so it can't be cancelled until its next round has begun.")
	case h.IsIrreversible:
		record.AddNote(i, "An irreversible step has succeeded, so it can't be undone.")
	case h.Cancel != nil && h.irreversibleUnderWay() != "":
		record.AddNote(i, "It was cancelled. "+h.irreversibleUnderWay())
	case h.Cancel != nil:
		record.AddNote(i, "It was cancelled, and ends when its steps are undone.")
	case h.Undoing != nil:
		record.AddNote(i, "It has failed, and ends when its steps are undone.")
	default:
		return
	}
	record.RemoveAction(i, model.Undo)
}

// The functions below describe the waits of a flow, above all those of flow.First.

const mostSourcesNamed = 8

// sourceInWords returns "" for the zero value.
func sourceInWords(s flowstore.Source) string {
	switch {
	case s.Signal != "":
		return fmt.Sprintf("signal %q", s.Signal)
	case s.Child != "":
		return fmt.Sprintf("child %q", s.Child)
	}
	return ""
}

func sourcesInWords(sources []flowstore.Source) string {
	var names []string
	for _, s := range sources[:min(len(sources), mostSourcesNamed)] {
		names = append(names, sourceInWords(s))
	}
	if more := len(sources) - len(names); more > 0 {
		names = append(names, fmt.Sprint(more, " more"))
	}
	return strings.Join(names, " or ")
}

// winnerOf returns the zero value unless the step is a First that has a winner.
func winnerOf(s flowstore.Step) flowstore.Source {
	if s.Outcome == nil {
		return flowstore.Source{}
	}
	return s.Outcome.Winner
}

// hasTimedOut reports whether a First has reached its time limit. That is one of the things that it waits for, and no failure.
func hasTimedOut(s flowstore.Step) bool {
	return s.Kind == flowstore.KindFirst && s.Outcome != nil && s.Outcome.Failure != nil && slices.Contains(s.Outcome.Failure.Names, flowstore.NameTimeout)
}

// waitOfFirst returns the reason with which the job of an open First waits.
func waitOfFirst(s flowstore.Step) jobwait.Wait {
	switch {
	case len(s.AwaitedSignals()) > 0:
		return jobwait.Signal
	case len(s.Sources) > 0:
		return jobwait.Children
	}
	return jobwait.Sleeping
}

// currentStep returns the step in which the flow is on its way forward, or the zero value.
func (h *history) currentStep() flowstore.Step {
	at := slices.IndexFunc(h.Steps, func(s flowstore.Step) bool { return s.Position == h.last })
	if at < 0 || !h.isGoingForward() || h.Steps[at].Outcome != nil {
		return flowstore.Step{}
	}
	return h.Steps[at]
}

func (h *history) isGoingForward() bool {
	return !record.HasEnded(h.job) && h.Cancel == nil && h.Undoing == nil
}

// usesSignals reports whether a signal is likely to be of use. A loop can look for one in each round, and never be seen waiting.
func (h *history) usesSignals() bool {
	awaitsSignal := func(s flowstore.Step) bool { return len(s.AwaitedSignals()) > 0 }
	return h.Head.Signals > 0 || slices.ContainsFunc(h.Steps, awaitsSignal) || slices.ContainsFunc(h.Earlier, awaitsSignal)
}

// The store accepts a cancellation before it knows whether the flow will be undone. The functions below warn of what
// can happen instead.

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
