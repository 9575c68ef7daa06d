package flow

import (
	"cmp"
	"errors"
	"fmt"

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
		job, err := f.queue().ReadOccurrence(f.live.ctx, jobRead(f.ref.Scope, id))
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
