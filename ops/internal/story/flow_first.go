package story

import (
	"fmt"
	"slices"
	"strings"

	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/ops/internal/record"
)

// This file is about the waits of a flow, and above all flow.First.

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
