package flow

import (
	"cmp"
	"errors"
	"fmt"

	"github.com/countersign/countersign/internal/flowstore"
)

// All starts a child for each key, waits for them, and returns their results in the order of the keys. input returns
// the input of a key's child, and each child gets the options.
//
// As soon as a child has failed, All returns its final error without waiting for the others, and each replay returns
// the same error. If the handler returns it, or the flow is cancelled, the unfinished children are cancelled. A held
// child makes All wait. To go on without the children that fail, use [WaitEach].
//
// The wait is the step name, and each child is the step name/key, with the key as fmt prints it. A key becomes part of
// its child's id, so it must not be personal data. A deployment may reorder the keys. Any other change of them holds
// the flows that have started their children, and [Check] reports those.
//
// A repeated key holds the flow before any child starts. So do more keys than the round has room for, which is 9,999
// at most. Up to 64 children start in one commit, and All notices a failure only after the last start. The results can
// have 64 MiB together. Beyond that the flow is held, so let the children return references to large data.
//
// If WaitEach has stored the wait and a child has failed, All holds the flow. Use [Since] to move running flows from
// one to the other.
func All[K cmp.Ordered, In, Out any](
	f *Run, name string, kind *Flow[In, Out], keys []K, input func(K) In, options ...ChildOption[Out],
) ([]Out, error) {
	steps := make([]string, len(keys))
	for i, key := range keys {
		steps[i] = fmt.Sprintf("%s/%v", name, key)
	}
	order, err := f.planAll(name, steps, input != nil)
	if err != nil {
		return nil, err
	}
	results := make([]Out, len(keys))
	awaited := make([]awaitedChild, len(keys))
	for earlier, i := range order {
		value := input(keys[i])
		s := kind.newChildStep(f, steps[i], options)
		// The first child starts at once, and each batch is as large as all before it.
		s.startsAtOnce = min(earlier/2+1, maxStartsAtOnce)
		child, err := s.performChild(kind.untyped(), &value)
		if err != nil {
			return nil, err
		}
		awaited[i] = awaitedChild{child, &results[i]}
	}
	if err := f.waitAll(name, awaited); err != nil { // it stores the last batch
		return nil, err
	}
	return results, nil
}

// planAll checks the steps of an [All], and returns their indexes in the order in which to make them. The stored ones
// come first, because a run can have ended between two starts before a deployment reordered the keys.
func (f *Run) planAll(name string, steps []string, hasInput bool) ([]int, error) {
	if err := f.enter(name); err != nil {
		if errors.Is(err, errSuspended) {
			f.skip(name)
		}
		return nil, err
	}
	defer f.leave()
	if !hasInput {
		return nil, f.holdForCode("step %.80q can't be made: %v", name, errNilFunction)
	}
	if err := f.checkName(name); err != nil {
		return nil, err
	}
	var stored, missing []int
	isListed := make(map[string]bool, len(steps))
	for i, step := range steps {
		if isListed[step] {
			return nil, f.holdForCode("step %.80q has a repeated key, so it would start the child %.80q twice", name, step)
		}
		isListed[step] = true
		if err := f.checkName(step); err != nil {
			return nil, err
		}
		if f.stored[step] != nil {
			stored = append(stored, i)
		} else {
			missing = append(missing, i)
		}
	}
	if len(missing) > 0 && f.entries()+len(missing) >= flowstore.MaxEntries { // the wait is a step too
		const text = "step %.80q has too many keys (%d): a flow has at most %d steps, signals and children in a round; " +
			"take a page of the keys in each round, and begin the next one with Continue"
		return nil, f.holdForCode(text, name, len(steps), flowstore.MaxEntries)
	}
	return append(stored, missing...), nil
}

// waitAll is the wait of an [All]. It stores the first failure as its own outcome, so that a later one can't change
// what the handler has seen.
func (f *Run) waitAll(name string, children []awaitedChild) error {
	s, err := f.beginWait(name, children)
	if err != nil {
		return err
	}
	defer f.leave()
	s.EndsAtFailure = s.EndsAtFailure || !s.isStored()
	failed := f.firstFailed(children)
	switch {
	case failed == nil:
		_, err := s.collect(children)
		return err
	case !s.EndsAtFailure, s.HasSucceeded():
		s.matchIfStored() // so that the flow can be undone, which is when its children fail as cancelled
		const text = "%s is a WaitEach in the history and an All in the code, and the child of step %.80q has failed: " +
			"keep WaitEach for running flows, with flow.Since"
		return f.holdForCode(text, s, failed.Name)
	}
	return s.perform(nil, func() error { return s.finishForward(flowstore.Outcome{Failure: failed.Outcome.Failure}) })
}

// firstFailed returns the step of the child that has failed first, or nil.
func (f *Run) firstFailed(children []awaitedChild) (first *flowstore.Step) {
	for _, c := range children {
		step := f.stored[c.step]
		if !step.HasFailed() {
			continue
		}
		if first == nil || cmp.Or(step.At.Compare(first.At), cmp.Compare(step.Position, first.Position)) < 0 {
			first = step
		}
	}
	return first
}
