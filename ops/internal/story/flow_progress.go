package story

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign"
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

// A span is the time that a step has taken.
type span struct{ from, to time.Time }

// spans returns a span for each step of the current round. The store has only the time of a step's last change, so a
// step begins where the previous one has ended. A sleep and a step without an outcome have no stored end: they last
// until the flow has gone on, or until now. A child begins at its own start, and runs alongside the later steps.
func (h *history) spans() []span {
	flowEnd := cmp.Or(h.job.EndedAt, h.now)
	from := cmp.Or(h.Round.BeganAt, h.job.RecordedAt)
	spans := make([]span, len(h.Steps))
	for n, s := range h.Steps {
		to := s.At
		switch {
		case s.Outcome != nil:
		case s.Child != nil:
			to = cmp.Or(h.children[s.Key()].EndedAt, flowEnd)
		case n+1 < len(h.Steps):
			next := h.Steps[n+1]
			to = cmp.Or(h.children[next.Key()].RecordedAt, next.At)
		default:
			to = flowEnd
		}
		if s.Kind == flowstore.KindSleep && s.Until.Before(to) {
			to = s.Until
		}
		if to.Before(from) {
			to = from
		}
		if started := h.children[s.Key()].RecordedAt; started.After(from) && !started.After(to) {
			from = started
		}
		spans[n] = span{from, to}
		if s.Child == nil || flowstore.IsUndo(s.Name) { // a flow waits for a child that undoes a step
			from = to
		}
	}
	return spans
}

// A flow's progress also shows its ended rounds. The store has the steps of the previous round, and of older rounds
// only the children.

// These keep the current round in view, however many have ended.
const (
	mostStepsOfPrevious   = 40
	mostOlderChildren     = 10
	mostJobsOfEnded       = 10    // that they have recorded, and that have ended too
	mostUnfinishedOfEnded = 1_000 // children that are read for the verdict
	mostCommitsOfPrevious = 5     // before which the story looks for the jobs that they have recorded
)

// endedRounds are the steps of ended rounds that a story shows, in the order of the history.
type endedRounds struct {
	previous      []flowstore.Step
	olderChildren []flowstore.Step
	leftOut       int
}

// chooseEnded returns the last steps of the ended rounds, or all of them.
func (h *history) chooseEnded(wantsAll bool) (e endedRounds) {
	for _, s := range h.Earlier {
		switch {
		case s.Kind == flowstore.KindContinue:
		case s.Round == h.Round.Number-1:
			e.previous = append(e.previous, s)
		case s.Child != nil:
			e.olderChildren = append(e.olderChildren, s)
		}
	}
	if wantsAll {
		return e
	}
	shown := endedRounds{previous: lastOf(e.previous, mostStepsOfPrevious), olderChildren: lastOf(e.olderChildren, mostOlderChildren)}
	shown.leftOut = len(e.previous) + len(e.olderChildren) - len(shown.previous) - len(shown.olderChildren)
	return shown
}

func lastOf[T any](all []T, n int) []T { return all[max(len(all)-n, 0):] }

// childrenOfEnded returns the steps of ended rounds whose children a story reads, the newest first: those that it shows, and those that
// have not ended, because they can be stuck. isAll is false if there are more.
func (h *history) childrenOfEnded(shown endedRounds) (steps []flowstore.Step, isAll bool) {
	isShown := map[string]bool{}
	for _, s := range slices.Concat(shown.olderChildren, shown.previous) {
		isShown[s.Key()] = true
	}
	isAll = true
	unfinished := 0
	for _, s := range slices.Backward(h.Earlier) {
		switch {
		case s.Child == nil:
		case isShown[s.Key()]:
			steps = append(steps, s)
		case s.Outcome == nil && !s.Child.IsLost && unfinished < mostUnfinishedOfEnded:
			unfinished++
			steps = append(steps, s)
		default:
			isAll = false
		}
	}
	return steps, isAll
}

// chooseRecorded returns those of the jobs that a flow has recorded which its story tells: first the unfinished ones, because they can
// be stuck, and then those of the current round and the last of ended rounds.
func (t *teller) chooseRecorded(ctx context.Context, flow countersign.Subject, places []occurrence.ReadOccurrence, roundBegan time.Time) ([]occurrence.ReadOccurrence, error) {
	isKnown := map[string]bool{}
	places = slices.DeleteFunc(places, func(place occurrence.ReadOccurrence) bool {
		isRepeated := isKnown[place.ID] || t.told[record.JobSubject(place.ID)]
		isKnown[place.ID] = true
		return isRepeated
	})
	var jobs []occurrence.Occurrence
	for some := range slices.Chunk(places, record.MostOfOneRead) {
		found, err := t.Reader.FindJobsAt(ctx, some)
		if err != nil {
			return nil, err
		}
		for _, job := range found {
			jobs = append(jobs, occurrence.Occurrence{Scope: job.Scope, ID: job.ID, State: job.State, RecordedAt: job.RecordedAt}) // without payloads
		}
	}
	slices.SortStableFunc(jobs, func(a, b occurrence.Occurrence) int { return a.RecordedAt.Compare(b.RecordedAt) })
	var unfinished, current, older []occurrence.ReadOccurrence
	for _, job := range jobs {
		place := occurrence.ReadOccurrence{Scope: job.Scope, ID: job.ID}
		switch {
		case !record.HasEnded(job):
			unfinished = append(unfinished, place)
		case !job.RecordedAt.Before(roundBegan):
			current = append(current, place)
		default:
			older = append(older, place)
		}
	}
	if len(older) > mostJobsOfEnded {
		t.cut("Of the jobs that %s has recorded in earlier rounds, only the last and the unfinished ones are shown.", flow)
	}
	return slices.Concat(unfinished, current, lastOf(older, mostJobsOfEnded)), nil
}

func (h *history) hasRoundEnded(s flowstore.Step) bool { return s.Round < h.Round.Number }

// isEmptied reports whether a child's step has lost its outcome's content with the deletion of its round. It then looks like a success.
func (h *history) isEmptied(s flowstore.Step) bool {
	return h.hasRoundEnded(s) && s.Child != nil && s.HasSucceeded() && s.Outcome.Result == nil
}

// endOfChild says how the child of a step has ended, as far as its own job knows that.
func (h *history) endOfChild(s flowstore.Step) string {
	switch h.childItems[s.Key()].State {
	case string(occurrence.Completed):
		return stepDone
	case record.StateFailed, string(occurrence.Cancelled):
		return record.StateFailed
	}
	return record.StateEnded
}

// beginningOfRound returns the entry that divides a later round from the one before. For the first round, it has no time.
func (h *history) beginningOfRound() model.Entry {
	return model.Entry{At: h.Round.BeganAt, Subject: record.JobSubject(h.job.ID), Stage: stageJob, What: "continued", Detail: fmt.Sprintf("round %d begins", h.Round.Number)}
}

// isOvertaken reports whether an irreversible step has kept a cancellation from undoing the flow, which then has no further round.
func (h *history) isOvertaken() bool { return h.Overtaken != nil && h.IsIrreversible }
