package flow

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"github.com/countersign/countersign/internal/datasubject"
	"github.com/countersign/countersign/internal/digest"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/untyped"
	"github.com/countersign/countersign/occurrence"
)

// A Child is a flow that a step has started.
type Child[Out any] struct {
	ref  flowstore.Ref
	step string
}

// An untypedChild does the work of a [Child], which converts to it.
type untypedChild struct {
	ref  flowstore.Ref
	step string
}

// ID returns the child's id, for [Flow.Ref].
func (c Child[Out]) ID() string { return c.ref.ID }

func (c Child[Out]) address() flowstore.Ref { return c.ref }

// StartChild is the step that starts a flow in the queue of f, without waiting for it. If f fails or is cancelled, its unfinished
// children are cancelled first. Otherwise they go on.
func (d *Flow[In, Out]) StartChild(f *Run, name string, input In, options ...ChildOption[Out]) (Child[Out], error) {
	child, err := d.newChildStep(f, name, options).performChild(d.untyped(), &input)
	return Child[Out](child), err
}

func (d *Flow[In, Out]) newChildStep(f *Run, name string, options []ChildOption[Out]) *step {
	s := f.newStep(name, flowstore.KindChild, d.untyped().nameOrEmpty())
	for _, option := range options {
		s.apply(option)
	}
	return s
}

func (s *step) performChild(d untypedFlow, input any) (untypedChild, error) {
	f := s.run
	if err := s.begin(d.check()); err != nil {
		return untypedChild{}, err
	}
	defer f.leave()
	text, problem := encodeInput(input)
	if problem == nil { // also in a replay, because the undo needs the key
		s.limitKey, problem = jobstep.LimitKey(s.limitKey, d.keyOf, input)
	}
	if !s.isStored() {
		if err := s.startNewChild(d, text, cmp.Or(problem, f.checkTenantFor(d))); err != nil {
			_ = f.storeStarts() // the earlier children of an All can start, and the run is suspended either way
			return untypedChild{}, err
		}
		return untypedChild{ref: s.child(), step: s.Name}, nil
	}
	s.noteInput(text)
	f.match(s.Name)
	f.isIrreversible = f.isIrreversible || (s.isIrreversible && s.HasSucceeded())
	s.noteUndo()
	s.foreseeResult(d.resultType)
	return untypedChild{ref: s.child(), step: s.Name}, nil
}

// checkTenantFor refuses a child with PerTenant that would be in a shared queue. If the parent has the option too, it
// is there because its Start has named that queue, or because it is older than the option, and its children follow it.
func (f *Run) checkTenantFor(child untypedFlow) error {
	if !child.options.PerTenant || f.isPerTenant || datasubject.IsTenant(f.ref.Scope.Namespace) {
		return nil
	}
	return fmt.Errorf("flow %.80q has PerTenant, and a child is in its parent's queue, which is no tenant's: "+
		"give the parent PerTenant too, or call Start in a step with countersign.WithTenant", child.name)
}

// UndoChild declares the undo of a completed child: its parent starts the other flow with the child's result, and waits for it.
func UndoChild[Out, Any any](undo *Flow[Out, Any]) ChildOption[Out] {
	return undoOfChild(undo.untyped())
}

// undoOfChild does the work of [UndoChild].
//
//go:noinline
func undoOfChild(undo untypedFlow) Option {
	return undoOption(undo.check() != nil, func(u *step, text []byte) error {
		f := u.run
		if u.isStored() {
			return f.awaitChildren([]string{u.Name}, "the child that is "+u.String())
		}
		result := untyped.New(undo.inputType)
		if err := decodeStored(text, result); err != nil {
			return f.suspend(misfit(fmt.Sprintf("step %.80q", u.undoes), flowstore.Outcome{}, err))
		}
		ownKey, err := jobstep.LimitKey("", undo.keyOf, result)
		if err = cmp.Or(err, f.checkTenantFor(undo)); err != nil {
			return f.holdForCode("%s can't be made: %v", u, err)
		}
		u.limitKey = cmp.Or(ownKey, u.limitKey) // or else that of the child which it undoes
		u.Of = undo.name
		if err := u.startChild(undo, text); err != nil {
			return err
		}
		return f.awaitChildren([]string{u.Name}, "the child that is "+u.String())
	})
}

func (s *step) child() flowstore.Ref {
	parent := s.run.ref
	return flowstore.Ref{Scope: parent.Scope, Name: s.Of, ID: jobstep.ChildID(parent.Job(), s.Key())}
}

// An input can differ between runs without harm, as after a deployment that has added a field. But if children are named by a counter
// and their items come in another order, a stored step stands for the wrong item, and its own item would get a second child.

// noteInput follows the replay of a child.
func (s *step) noteInput(input []byte) {
	if s.InputSum != s.sumOf(input) {
		s.run.displaced[s.InputSum] = s.Name
	}
}

func (s *step) sumOf(input []byte) string {
	const digits = 24
	return digest.Of("countersign/flow-input/v1", s.Of, string(input))[:digits]
}

// startNewChild starts the child of a step that is not stored. problem is why its input can't be.
func (s *step) startNewChild(kind untypedFlow, input []byte, problem error) error {
	f := s.run
	if err := s.admitForward(); err != nil {
		return err
	}
	if problem != nil {
		return f.holdForCode("%s can't be made: %v", s, problem)
	}
	s.InputSum = s.sumOf(input)
	if other, isRepeated := f.displaced[s.InputSum]; isRepeated {
		return f.holdForCode("%s would start the child of step %.80q again, and that step now has another input: name each child by its item", s, other)
	}
	if err := s.admit(); err != nil {
		return err
	}
	return s.startChild(kind, input)
}

func (s *step) startChild(kind untypedFlow, input []byte) error {
	f := s.run
	trigger := jobstep.FlowTrigger(s.Of)
	record := occurrence.Record{Trigger: trigger, IdempotencyID: s.child().ID, Payload: input, OrderKey: s.orderKey, LimitKey: s.limitKey}
	if err := record.Check(); err != nil {
		return f.holdForCode("%s can't be made: %v", s, err)
	}
	if err := s.checkOrderKey(trigger); err != nil {
		return err
	}
	if kind.options.GivesUp { // the child can be cancelled before its first run
		if err := f.declareCleanUp(f.live.ctx, kind.name); err != nil {
			return f.suspend(interrupted(err))
		}
	}
	f.starts.add(s, input)
	if len(f.starts.steps) < s.startsAtOnce && f.starts.bytes < maxStartBytes {
		return nil
	}
	return f.storeStarts()
}

// These bound the children that one transaction starts. The child that reaches the size is the last one.
const (
	maxStartsAtOnce = 64
	maxStartBytes   = 256 << 10
)

// A startBatch has the steps of children that were admitted, and are not stored yet. Only [All] leaves some in it when
// a step ends, because it hands out no [Child]. Any other step stores them first: see [Run.enter]. So the history has
// the same steps in the same order as if each child had its own commit.
type startBatch struct {
	steps  []*step
	starts []flowstore.Start
	bytes  int // of the inputs
}

func (b *startBatch) add(s *step, input []byte) {
	start := flowstore.Start{
		Step: s.Step, Input: input, OrderKey: s.orderKey, LimitKey: s.limitKey, Label: s.run.live.job.Label,
	}
	if s.isUndo() {
		start.Label = datasubject.Parse(start.Label).AsOwed().Text()
	}
	b.steps = append(b.steps, s)
	b.starts = append(b.starts, start)
	b.bytes += len(input)
}

// storeStarts starts the children of the run's batch in one transaction.
func (f *Run) storeStarts() error {
	batch := f.starts
	if len(batch.steps) == 0 {
		return nil
	}
	f.starts = startBatch{}
	updated, err := f.update(flowstore.Update{Starts: batch.starts, IsForward: !batch.steps[0].isUndo()})
	if err != nil {
		return err
	}
	for i, s := range batch.steps {
		s.Step = updated.Started[i]
		s.noteUndo()
	}
	return nil
}

// checkOrderKey refuses a child that would wait for the end of an ancestor, which may wait for the child.
func (s *step) checkOrderKey(trigger string) error {
	f := s.run
	if s.orderKey == "" {
		return nil
	}
	if err := f.readAncestors(); err != nil {
		return f.suspend(interrupted(err))
	}
	for _, ancestor := range f.ancestors {
		if ancestor.Trigger == trigger && ancestor.OrderKey == s.orderKey && ancestor.EndedAt.IsZero() {
			return f.holdForCode("the child of %s would wait for the order key of its ancestor %.120q", s, ancestor.IdempotencyID)
		}
	}
	return nil
}

// readAncestors reads the jobs of the flow and of those above it, once in a run.
func (f *Run) readAncestors() error {
	if f.ancestors != nil {
		return nil
	}
	var all []occurrence.Occurrence
	for id, hasMore := f.live.job.ID, true; hasMore; {
		job, err := f.worker.Queue.ReadOccurrence(f.live.ctx, jobRead(f.ref.Scope, id))
		if _, isUnknown := errors.AsType[*occurrence.UnknownOccurrenceError](err); isUnknown {
			break
		}
		if err != nil {
			return err
		}
		job.Payload = nil
		job.Receipts = nil
		all = append(all, job)
		id, _, hasMore = jobstep.ParseChildID(job.IdempotencyID)
	}
	f.ancestors = all
	return nil
}

// Wait is the step that waits for the child's result or final error.
//
//go:noinline
func (c Child[Out]) Wait(f *Run, name string) (Out, error) {
	var result Out
	err := untypedChild(c).wait(f, name, &result)
	return result, err
}

func (c untypedChild) wait(f *Run, name string, result any) error {
	outcomes, err := f.waitEach(name, []awaitedChild{{c, result}})
	if err != nil {
		untyped.Clear(result)
		return err
	}
	return outcomes[0]
}

// WaitEach is the step that waits until all the children have ended. For each one, in their order, it returns a result,
// and a final error or nil. A child that has failed leaves err nil, and err is never final. If the flow needs every
// result, use [All].
func WaitEach[Out any](f *Run, name string, children []Child[Out]) (results []Out, failures []error, err error) {
	results = make([]Out, len(children))
	awaited := make([]awaitedChild, len(children))
	for i, c := range children {
		awaited[i] = awaitedChild{untypedChild(c), &results[i]}
	}
	failures, err = f.waitEach(name, awaited)
	if err != nil {
		return nil, nil, err
	}
	return results, failures, nil
}

// An awaitedChild is a child with a pointer to the zero value that gets its result.
type awaitedChild struct {
	untypedChild
	result any
}

// waitEach returns the final error of each child, or nil for one that has a result. It can set results even if it
// returns an error itself.
func (f *Run) waitEach(name string, children []awaitedChild) ([]error, error) {
	s, err := f.beginWait(name, children)
	if err != nil {
		return nil, err
	}
	defer f.leave()
	s.EndsAtFailure = false
	return s.collect(children)
}

// beginWait begins a wait for children. Without an error, the caller must call [Run.leave].
func (f *Run) beginWait(name string, children []awaitedChild) (*step, error) {
	s, err := f.begin(name, flowstore.KindWait, "")
	if err != nil {
		return nil, err
	}
	if slices.ContainsFunc(children, func(c awaitedChild) bool { return !f.hasStarted(c.step, c.ref) }) {
		defer f.leave()
		return nil, f.holdForCode("%s waits for a child that this flow has not started", s)
	}
	return s, nil
}

// collect does the work of [Run.waitEach] for a wait that has begun.
func (s *step) collect(children []awaitedChild) ([]error, error) {
	f := s.run
	if s.HasFailed() { // the handler may have acted on that error
		return nil, f.holdForCode("%s is an All that has returned a child's error in the history: keep All and its keys", s)
	}
	var missing []string
	for _, c := range children {
		if f.stored[c.step].Outcome == nil {
			missing = append(missing, c.step)
		}
	}

	if slices.ContainsFunc(missing, func(name string) bool { return f.stored[name].LacksResult() }) {
		return nil, s.waitForChildren(missing) // that holds the flow, so the other results need not be decoded
	}

	// The results are decoded first, so that Check finds one that does not fit, and an operator can still correct it.
	outcomes, misfit := decodeChildren(f, children)
	if misfit != nil && (s.Outcome != nil || !f.mustUndo()) {
		return nil, f.suspend(*misfit)
	}
	if len(missing) > 0 {
		return nil, s.waitForChildren(missing)
	}
	if err := s.complete(func() error { return s.finishForward(flowstore.Outcome{}) }); err != nil {
		return nil, err
	}
	f.match(s.Name)
	return outcomes, nil
}

// hasStarted reports whether a step of this round has started a child.
func (f *Run) hasStarted(step string, child flowstore.Ref) bool {
	started := f.stored[step]
	return started != nil && child.ID == jobstep.ChildID(f.job, started.Key())
}

// keysOf returns the keys of steps of this round.
func (f *Run) keysOf(names []string) (keys []string) {
	for _, name := range names {
		keys = append(keys, flowstore.StepKey(f.round.Number, name))
	}
	return keys
}

// decodeChildren sets the results of the children that have ended. It returns their final errors, or the verdict for a result that does
// not fit.
func decodeChildren(f *Run, children []awaitedChild) ([]error, *verdict) {
	outcomes := make([]error, len(children))
	for i, c := range children {
		if f.stored[c.step].Outcome == nil {
			continue
		}
		stored := *f.stored[c.step].Outcome
		if stored.Failure != nil {
			outcomes[i] = &finalError{*stored.Failure}
			continue
		}
		if err := f.decodeForHandler(stored, c.result); err != nil {
			v := misfitOfChild(c.step, stored, err)
			return nil, &v
		}
	}
	return outcomes, nil
}

func (s *step) waitForChildren(missing []string) error {
	if err := s.admitBesideChildren(missing); err != nil {
		return err
	}
	return s.suspend(verdict{Release: flowstore.Release{Children: s.run.keysOf(missing), For: "the children in " + s.String()}})
}

// admitBesideChildren is [step.admit] for a wait for children that have no outcome.
func (s *step) admitBesideChildren(missing []string) error {
	f := s.run
	if lost, found := f.findLost(missing); found && !f.mustUndo() { // before the admission, so that Check finds it
		s.matchIfStored()
		if !f.hasUnasked() {
			return f.suspend(lost)
		}
	}
	return s.admit()
}

// awaitChildren suspends a flow that is being undone until these children have ended. Only the last one wakes it, but an
// irreversible one can overtake a cancellation before that.
func (f *Run) awaitChildren(missing []string, what string) error {
	if lost, found := f.findLost(missing); found {
		return f.suspend(lost)
	}
	return f.suspend(verdict{Release: flowstore.Release{Children: f.keysOf(missing), For: what, NeedsRecheck: true}})
}

// findLost returns the verdict for a child that will never have an outcome by itself.
func (f *Run) findLost(missing []string) (_ verdict, found bool) {
	for _, name := range missing {
		switch stored := f.stored[name]; {
		case stored.LacksResult():
			return holdForOmittedResult(name), true
		case stored.Child.IsLost:
			return holdForLostChild(name), true
		}
	}
	return verdict{}, false
}

func holdForLostChild(step string) verdict {
	return hold("the flow is held, because the child of step %.80q was ended without undoing: give the step its outcome", step)
}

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
