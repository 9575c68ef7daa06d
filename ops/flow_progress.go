package ops

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/internal/port/flowstore"
)

// A FlowProgress says how far a flow has come. It has neither errors nor payloads: those are in the story's entries.
type FlowProgress struct {
	Subject  countersign.Subject `json:"subject"`
	WaitsFor string              `json:"waits_for,omitzero"` // in words

	Steps    []FlowStep   `json:"steps"` // in the order of the flow's code, without those that start children
	Children []FlowStep   `json:"children,omitempty"`
	Undos    []FlowStep   `json:"undos,omitempty"` // those that have begun
	Signals  []FlowSignal `json:"signals,omitempty"`
	Earlier  int          `json:"earlier,omitzero"` // steps and signals before these that were left out
}

// A FlowStep is a step, a child or an undo of a flow.
type FlowStep struct {
	Name string `json:"name"` // of an undo, that of its step
	Kind string `json:"kind"` // "step", "tx", "call", "sleep", "await", "since", "child" or "wait"

	// State is "done", "failed", "in_doubt", "held", "retrying", "sleeping", "awaiting_signal", "awaiting_children", "running", or
	// "left" if the flow has gone on or ended without its outcome. A step whose undo is done is "undone". A child that
	// waits has its [Item].Wait.
	State  string `json:"state"`
	Detail string `json:"detail,omitzero"` // what else there is to say about the state, in words

	At       time.Time           `json:"at"`                // of its last change
	Until    time.Time           `json:"until,omitzero"`    // the end of an open sleep, or the timeout of an open wait
	Of       string              `json:"of,omitzero"`       // the name of the signal, or of the child's flow
	Attempts int                 `json:"attempts,omitzero"` // that have failed
	By       string              `json:"by,omitzero"`       // the operator who has given it its outcome
	Link     countersign.Subject `json:"link,omitzero"`     // its call, or its child

	HasUndo        bool `json:"has_undo,omitzero"`
	IsIrreversible bool `json:"irreversible,omitzero"`
	IsClosing      bool `json:"closing,omitzero"` // it is a wait that closes its signal: see flow.Signal.AwaitOnly
}

// A FlowSignal is a signal that was sent to a flow.
type FlowSignal struct {
	Name    string    `json:"name"`
	At      time.Time `json:"at"`
	TakenBy string    `json:"taken_by,omitzero"` // the name of the step; empty if none has taken it

	// IsUnread says that the flow has ended without taking it, and that its kind may not be left unread. DismissedBy is the operator
	// who has said that this is dealt with.
	IsUnread    bool   `json:"unread,omitzero"`
	DismissedBy string `json:"dismissed_by,omitzero"`
}

// The states of a [FlowStep] that no record has.
const (
	stepDone    = "done"
	stepUndone  = "undone"
	stepLeft    = "left"
	stepRunning = "running"
)

// progress returns the last steps and signals of a flow: at most limit of each.
func (h *history) progress(limit int) FlowProgress {
	steps := h.Steps[max(len(h.Steps)-limit, 0):]
	signals := h.Signals[max(len(h.Signals)-limit, 0):]
	p := FlowProgress{
		Subject: jobSubject(h.job.ID), WaitsFor: h.job.WaitsFor, Steps: []FlowStep{},
		Earlier: len(h.Steps) - len(steps) + len(h.Signals) - len(signals),
	}
	isUndone := map[string]bool{}
	for _, s := range h.Steps {
		if flowstore.IsUndo(s.Name) && s.HasSucceeded() {
			isUndone[h.nameOf(s)] = true
		}
	}
	for _, s := range steps {
		step := h.describeStep(s)
		if flowstore.IsUndo(s.Name) {
			p.Undos = append(p.Undos, step)
			continue
		}
		if isUndone[s.Name] {
			step.State = stepUndone
		}
		if s.Child != nil {
			p.Children = append(p.Children, step)
		} else {
			p.Steps = append(p.Steps, step)
		}
	}
	p.Signals = h.describeSignals(signals)
	return p
}

func (h *history) describeSignals(signals []flowstore.Signal) (described []FlowSignal) {
	takers := h.takers()
	unread := h.unread()
	for _, s := range signals {
		signal := FlowSignal{Name: s.Name, At: s.At, TakenBy: takers[s.Position], IsUnread: unread[s.Position]}
		if signal.IsUnread && h.Dismissed != nil {
			signal.DismissedBy = h.Dismissed.Operator
		}
		described = append(described, signal)
	}
	return described
}

// takers returns the names of the steps that have taken signals, by the positions of these.
func (h *history) takers() map[int]string {
	takers := map[int]string{}
	for _, s := range h.Steps {
		if s.Outcome != nil && s.Outcome.Signal > 0 {
			takers[s.Outcome.Signal] = s.Name
		}
	}
	return takers
}

func (h *history) describeStep(s flowstore.Step) FlowStep {
	e := h.entryOf(s)
	step := FlowStep{
		Name: h.nameOf(s), Kind: cmp.Or(stepWords[s.Kind], stageStep), At: e.At, Of: s.Of, Attempts: s.Attempts, By: e.By, Link: e.Link,
		HasUndo: s.HasUndo, IsIrreversible: s.IsIrreversible, IsClosing: s.IsClosing,
	}
	step.State, step.Detail = h.progressOf(s)
	if s.IsClosing {
		step.Detail = strings.TrimPrefix(step.Detail+", "+h.closingOf(s), ", ")
	}
	if step.State == string(jobwait.Sleeping) || step.State == string(jobwait.Signal) {
		step.Until = s.Until
	}
	return step
}

// closingOf says whether a wait that closes its signal has done so.
func (h *history) closingOf(s flowstore.Step) string {
	takers := h.takers()
	hasSignal := func(signal flowstore.Signal) bool { return signal.Name == s.Of && takers[signal.Position] == "" }
	isOver := !s.Until.IsZero() && !h.now.Before(s.Until)
	if s.Outcome != nil || isOver || slices.ContainsFunc(h.Signals, hasSignal) {
		return "has closed its signal"
	}
	return "takes only one signal"
}

// progressOf is [history.stateOf] for scripts and badges.
func (h *history) progressOf(s flowstore.Step) (state, detail string) {
	switch words := h.stateOf(s); {
	case s.HasSucceeded(), words == stepDone:
		return stepDone, ""
	case s.Outcome != nil:
		return stateFailed, ""
	case s.Child != nil:
		return h.progressOfChild(s)
	case words == wordsInDoubt:
		return string(jobwait.InDoubt), ""
	case words == wordsLeft:
		return stepLeft, "without an outcome"
	case words == wordsStuck, words == wordsAtLimit:
		return stateHeld, words
	case s.Kind == flowstore.KindSleep:
		return string(jobwait.Sleeping), ""
	case !h.job.HeldSince.IsZero():
		return stateHeld, ""
	case s.Kind == flowstore.KindAwait:
		return string(jobwait.Signal), ""
	case s.Kind == flowstore.KindWait:
		return string(jobwait.Children), ""
	case s.Attempts > 0:
		return stateRetrying, ""
	}
	return stepRunning, ""
}

// progressOfChild returns the state of a child that has given its parent no outcome.
func (h *history) progressOfChild(s flowstore.Step) (state, detail string) {
	child, isKnown := h.children[s.Name]
	wait := jobwait.Wait(h.childItems[s.Name].Wait)
	switch {
	case s.Child.IsLost, isKnown && hasEnded(child):
		return stepLeft, h.stateOfChild(s)
	case wait != "":
		return string(wait), ""
	}
	return stepRunning, ""
}
