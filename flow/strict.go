package flow

import (
	"fmt"
	"slices"
	"time"

	"github.com/countersign/countersign/internal/port/flowstore"
)

// This file has the rules of [Options].Strict. Each returns nil or errSuspended.

// A strictRule is the line that the log gets if a flow without the option breaks the rule.
type strictRule string

const (
	unknownFieldRule strictRule = "worker: a flow's input has a field that this code doesn't know, and Continue would delete it: flow.Options.Strict holds such flows"
	deadlineRule     strictRule = "worker: a flow waits for a deadline that has fired in its previous round, and may repeat its effects without end: flow.Options.Strict holds such flows"
	rateRule         strictRule = "worker: a run of a flow makes several steps, which its named rate counts as one: flow.Options.Strict counts each step"
)

// enforces reports whether a rule that the run is about to break applies. If it doesn't, the flow's kind gets one warning.
func (f *Run) enforces(rule strictRule, problem string) bool {
	if !f.isStrict {
		f.warnOnce(string(rule), problem)
	}
	return f.isStrict
}

// checkUnknownField holds a flow whose input was written by newer code, as during a rolling deployment. field can be empty.
func (f *Run) checkUnknownField(field string) error {
	if field == "" {
		return nil
	}
	problem := fmt.Sprintf("its input has the field %.80q, which this code doesn't know", field)
	if !f.enforces(unknownFieldRule, problem) {
		return nil
	}
	return f.holdForCode("%s: it goes on with a worker whose type has that field", problem)
}

// checkDeadline holds a flow that has not moved its deadline. A flow that catches up has another one in each round.
func (w *firstWait) checkDeadline() error {
	f := w.run
	hasPaused := f.head.HasWaited || len(f.taken) > 0
	if w.isStored() || hasPaused || !slices.ContainsFunc(f.round.FiredDeadlines, w.ends.deadline.Equal) {
		return nil
	}
	problem := fmt.Sprintf("%s has the deadline %s, which has already fired in the previous round", w.step, w.ends.deadline.Format(time.RFC3339))
	if !f.enforces(deadlineRule, problem) {
		return nil
	}
	if err := w.admitForward(); err != nil {
		return err
	}
	return f.holdForCode("%s: deploy code that moves the date before Continue, and that also gives this round its next date", problem)
}

// checkRate ends the run before its second attempt of a Step or a Call, because a rate counts only runs.
func (s *step) checkRate() error {
	f := s.run
	if s.Kind != flowstore.KindStep && s.Kind != flowstore.KindCall {
		return nil
	}
	if !f.hasCalledOut {
		f.hasCalledOut = true
		return nil
	}
	if !f.live.attempt.Host().HasNamedRate() || !f.enforces(rateRule, s.String()+" follows another one in the same run") {
		return nil
	}
	return f.suspend(verdict{Release: flowstore.Release{Yields: true}})
}
