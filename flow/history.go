package flow

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/valid"
)

// This file compares the code with the history.

// mostNamed is how many steps of each side the reason of a mismatch names.
const mostNamed = 8

// Since guards new code. It is a step, and is true for flows that had not yet passed this point when the code was deployed.
//
//	if flow.Since(f, "fraud-check") { … }
func Since(f *Run, name string) bool {
	s, err := f.begin(name, flowstore.KindSince, "")
	if err != nil {
		return false
	}
	defer f.leave()
	switch {
	case s.isStored():
		f.match(name)
		return true
	case f.hasUnasked():
		return false
	case f.endsWithRemovedEffect():
		return false
	}
	return s.admit() == nil && s.finishForward(flowstore.Outcome{}) == nil
}

// endsWithRemovedEffect reports whether the history ends with removed steps, of which one may have had an effect. Such a flow has
// passed a Since that follows them, because the new code may stand in for them.
func (f *Run) endsWithRemovedEffect() bool {
	byPosition := map[int]*flowstore.Step{}
	for name := range f.removed {
		byPosition[f.stored[name].Position] = f.stored[name]
	}
	for position := f.count; byPosition[position] != nil; position-- {
		stored := byPosition[position]
		if stored.Child != nil || (hasFunction(stored.Kind) && stored.HasSucceeded()) || f.mayHaveEffect(*stored) {
			return true
		}
	}
	return false
}

// Removed stands in the place of a step that the handler no longer makes. A flow is still held if that step is in doubt, or has something
// to undo.
func Removed(f *Run, name string) {
	if f.enter(name) != nil {
		return
	}
	defer f.leave()
	if f.takeName(name) != nil {
		return
	}
	stored := f.stored[name]
	if stored == nil {
		return
	}
	if reason := f.reasonToKeep(*stored); reason != "" {
		_ = f.holdForCode("step %.80q was removed, but %s", name, reason)
		return
	}
	f.removed[name] = true
	f.match(name)
}

// reasonToKeep says why a stored step can't be passed over, or is empty.
func (f *Run) reasonToKeep(stored flowstore.Step) string {
	isOpen := stored.Outcome == nil
	undo := f.lastUndo(stored.Name)
	isUndone := undo != nil && undo.HasSucceeded()
	mayComplete := isOpen && stored.Child != nil
	switch {
	case stored.IsInDoubt():
		return "its call is in doubt"
	case isOpen && stored.IsBegun && (stored.HasUndo || stored.IsIrreversible):
		return "it has begun, and may have had its effect"
	case (stored.HasSucceeded() || mayComplete) && (stored.HasUndo || undo != nil) && !isUndone:
		return "it has something to undo"
	}
	return ""
}

// takeName notes that the handler has used a name.
func (f *Run) takeName(name string) error {
	if err := f.checkName(name); err != nil {
		return err
	}
	f.used[name] = false
	f.recent = append(f.recent[max(len(f.recent)-mostNamed+1, 0):], name)
	return nil
}

// checkName holds the flow unless its next step can have a name.
func (f *Run) checkName(name string) error {
	if err := valid.IdentityWithin("step's name", name, jobstep.MaxNameBytes); err != nil {
		return f.holdForCode("it has a step named %.80q: %v", name, err)
	}
	if strings.HasPrefix(name, flowstore.ReservedPrefix) {
		return f.holdForCode("the name of step %.80q begins with %q", name, flowstore.ReservedPrefix)
	}
	if _, isUsed := f.used[name]; isUsed {
		return f.holdForCode("it has two steps named %.80q: in a loop, put the item's id into the name", name)
	}
	return nil
}

// match notes that the handler has asked for a stored step, and can go on with it.
func (f *Run) match(name string) {
	if !f.used[name] {
		f.used[name] = true
		f.matched++
	}
}

func (s *step) matchIfStored() {
	if s.isStored() {
		s.run.match(s.Name)
	}
}

// hasUnasked reports whether the history has a step that the handler has not asked for.
func (f *Run) hasUnasked() bool { return f.matched < f.count }

// compare returns a clause about the difference between a stored step and the code's, or "".
func (s *step) compare(stored flowstore.Step) string {
	undo := s.run.lastUndo(s.Name)
	needsUndo := stored.HasUndo || (undo != nil && !undo.HasSucceeded())
	switch {
	case stored.Kind != s.Kind:
		return fmt.Sprintf("is a %s in the history, and a %s in the code", stored.Kind, s.Kind)
	case stored.Of != s.Of:
		return fmt.Sprintf("is for %.80q in the history, and for %.80q in the code", stored.Of, s.Of)
	case needsUndo && s.undo == nil:
		return "has an undo in the history, and none in the code"
	}
	return ""
}

// mismatch returns the verdict for code that wants to do something while stored steps have not been asked for.
func (f *Run) mismatch(action string) verdict {
	var unasked []*flowstore.Step
	for name, stored := range f.stored {
		if stored.Position > 0 && !f.used[name] {
			unasked = append(unasked, stored)
		}
	}
	slices.SortFunc(unasked, func(a, b *flowstore.Step) int { return cmp.Compare(a.Position, b.Position) })
	var names []string
	for _, stored := range unasked[:min(len(unasked), mostNamed)] {
		names = append(names, stored.Name)
	}
	const text = "the flow is held, because its code does not match its history. The history has %s, which the code has not asked for. " +
		"The code has asked for %s, and %s. Deploy code that matches: see flow.Since and flow.Removed. " +
		"If the code has not changed, it depends on the time, on chance or on the order of a map"
	return hold(text, listOf(names, len(unasked)), listOf(f.recent, len(f.used)), action)
}

// listOf names some of all steps.
func listOf(names []string, all int) string {
	if all == 0 {
		return "no step"
	}
	quoted := make([]string, len(names))
	for i, name := range names {
		quoted[i] = fmt.Sprintf("%.80q", name)
	}
	list := strings.Join(quoted, ", ")
	if all > len(names) {
		list += fmt.Sprintf(" and %d more", all-len(names))
	}
	return list
}
