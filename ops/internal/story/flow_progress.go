package story

import (
	"cmp"
	"slices"
	"strings"

	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops/internal/record"
	"github.com/countersign/countersign/ops/model"
)

// The states of a [model.FlowStep] that no record has.
const (
	stepDone     = "done"
	stepUndone   = "undone"
	stepLeft     = "left"
	stepRunning  = "running"
	stepTimedOut = "timed_out"
)

// progress returns the last steps and signals of a flow's round, at most limit of each, and some steps of ended rounds.
func (h *history) progress(limit int, ended endedRounds, withPayloads bool) model.FlowProgress {
	steps := lastOf(h.Steps, limit)
	signals := lastOf(h.Signals, limit)
	p := model.FlowProgress{
		Subject: record.JobSubject(h.job.ID), WaitsFor: h.job.WaitsFor, Steps: []model.FlowStep{},
		Earlier: len(h.Steps) - len(steps) + len(h.Signals) - len(signals),
		Round:   h.Round.Number, BeganAt: h.Round.BeganAt, IsOvertaken: h.isOvertaken(),
		Previous: h.describeSteps(ended.previous), OlderChildren: h.describeSteps(ended.olderChildren), Older: ended.leftOut,
	}
	if h.Status != nil {
		p.StatusAt = h.Status.At
	}
	if withPayloads {
		p.Input = h.Input
	}
	if withPayloads && h.Status != nil {
		p.Status = h.Status.Value
	}
	isUndone := map[string]bool{}
	for _, s := range h.Steps {
		if flowstore.IsUndo(s.Name) && s.HasSucceeded() {
			isUndone[h.nameOf(s)] = true
		}
	}
	spans := lastOf(h.spans(), limit)
	for n, s := range steps {
		if h.isLeftOut(s) {
			p.Earlier++
			continue
		}
		step := h.describeStep(s)
		step.From = spans[n].from
		step.To = spans[n].to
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

func (h *history) describeSignals(signals []flowstore.Signal) (described []model.FlowSignal) {
	takers := h.takers()
	unread := h.unread()
	for _, s := range signals {
		signal := model.FlowSignal{Name: s.Name, At: s.At, TakenBy: takers[s.Position], IsUnread: unread[s.Position]}
		signal.IsCarriedOver = s.Position <= h.Round.Signals
		signal.IsOverlooked = signal.TakenBy == "" && !record.HasEnded(h.job) && h.Round.Overlooks(s)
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

func (h *history) describeSteps(steps []flowstore.Step) (described []model.FlowStep) {
	for _, s := range steps {
		described = append(described, h.describeStep(s))
	}
	return described
}

func (h *history) describeStep(s flowstore.Step) model.FlowStep {
	e := h.entryOf(s)
	failed, isExact := s.AllAttempts()
	step := model.FlowStep{
		Name: h.nameOf(s), Kind: cmp.Or(stepWords[s.Kind], stageStep), At: e.At, Of: cmp.Or(s.Of, sourcesInWords(s.Sources)), Attempts: failed, MoreAttempts: !isExact, By: e.By, Link: e.Link,
		HasUndo: s.HasUndo, IsIrreversible: s.IsIrreversible, IsClosing: s.IsClosing, Round: s.Round, Winner: sourceInWords(winnerOf(s)),
	}
	step.State, step.Detail = h.progressOf(s)
	if s.IsClosing {
		step.Detail = strings.TrimPrefix(step.Detail+", "+h.closingOf(s), ", ")
	}
	if step.State == string(jobwait.Sleeping) || step.State == string(jobwait.Signal) || step.State == string(jobwait.Children) {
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
	if exact := h.exactStateOfChild(s); h.hasExactStates && exact != "" {
		return exact, ""
	}
	switch words := h.stateOf(s); {
	case h.isEmptied(s):
		return words, ""
	case words == wordsTimedOut:
		return stepTimedOut, ""
	case s.HasSucceeded(), words == stepDone:
		return stepDone, ""
	case s.Outcome != nil:
		return record.StateFailed, ""
	case s.Child != nil:
		return h.progressOfChild(s)
	case words == wordsInDoubt:
		return string(jobwait.InDoubt), ""
	case words == wordsLeft:
		return stepLeft, "without an outcome"
	case words == wordsStuck, words == wordsAtLimit:
		return record.StateHeld, words
	case s.Kind == flowstore.KindSleep:
		return string(jobwait.Sleeping), ""
	case !h.job.HeldSince.IsZero():
		return record.StateHeld, ""
	case s.Kind == flowstore.KindAwait:
		return string(jobwait.Signal), ""
	case s.Kind == flowstore.KindWait:
		return string(jobwait.Children), ""
	case s.Kind == flowstore.KindFirst:
		return string(waitOfFirst(s)), ""
	case s.Attempts > 0:
		return record.StateRetrying, ""
	case h.hasExactStates && s.LastError != "" && h.job.State == occurrence.Waiting:
		return h.stateOfPostponedStep(), ""
	}
	return stepRunning, ""
}

// stateOfPostponedStep returns the state of a step that waits for its next attempt, although no attempt has counted.
func (h *history) stateOfPostponedStep() string {
	if h.job.FailingSince.IsZero() {
		return string(jobwait.Scheduled)
	}
	return record.StateRetrying // as after a long throttle
}

// exactStateOfChild returns what a child's own job knows better than its parent's step, or "". The step has a
// cancellation as a failure, and gets no outcome once the parent has ended.
func (h *history) exactStateOfChild(s flowstore.Step) string {
	switch child := h.childItems[s.Key()]; {
	case s.Child == nil, s.Child.IsLost, s.Outcome != nil && s.Outcome.Operator != "":
		return ""
	case child.IsDeadlocked:
		return record.StateDeadlocked
	case child.State == string(occurrence.Cancelled):
		return child.State
	case s.Outcome == nil && record.HasEnded(h.children[s.Key()]):
		return h.endOfChild(s)
	}
	return ""
}

// progressOfChild returns the state of a child that has given its parent no outcome.
func (h *history) progressOfChild(s flowstore.Step) (state, detail string) {
	child, isKnown := h.children[s.Key()]
	wait := jobwait.Wait(h.childItems[s.Key()].Wait)
	switch {
	case s.Child.IsLost, isKnown && record.HasEnded(child):
		return stepLeft, h.stateOfChild(s)
	case wait != "":
		return string(wait), ""
	}
	return stepRunning, ""
}
