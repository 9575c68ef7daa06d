package flows

import (
	"context"
	"maps"
	"slices"
	"sync"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/savepoint"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine/internal/acts"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// Cancel implements [flowstore.Store].
func (s *flowStore) Cancel(ctx context.Context, req flowstore.Cancel) error {
	if err := txn.CheckCall(ctx, false, req.Check()); err != nil {
		return err
	}
	op := &cancel{Cancel: req, job: req.Flow.Job()}
	op.isInIrreversibleTx = s.own.isIrreversible(op.job)
	if err := s.execute(ctx, &request{operation: op, scope: req.Flow.Scope, job: op.job}); err != nil {
		return err
	}
	if s.handle.Joined && op.isAccepted {
		s.own.add(op.job, ownCancel{req.Cancellation, s.handle.Port.Savepoints().Top()})
	}
	return nil
}

// isCancelledByOthers reports whether the flow has a cancellation other than own, which can be nil. A Tx that has cancelled its own
// flow must still store its outcome, or its rows and the cancellation would be rolled back.
func (f *openFlow) isCancelledByOthers(own *flowstore.Cancellation) bool {
	return f.head.Cancel != nil && (own == nil || *own != *f.head.Cancel)
}

type cancel struct {
	flowstore.Cancel
	job                string
	isInIrreversibleTx bool // of the same flow, whose commit would drop the cancellation

	isAccepted bool // and it is the first
}

func (c *cancel) ask(b *batch) {
	b.openWithHistory(c.Flow.Scope, c.job, 0)
	b.openParent(c.Flow.Scope, c.Flow.ID)
}

func (c *cancel) decide(b *batch) error {
	f := b.byID[c.job]
	c.isAccepted = false
	if !f.exists() {
		return unknown(c.Flow)
	}
	if err := b.checkUsable(f); err != nil {
		return err
	}
	isRepeated := f.head.Cancel != nil && (f.isUnfinished() || f.head.End != nil)
	if isRepeated {
		return nil
	}
	if reason := reasonAgainstCancel(f); reason != "" {
		return tooLate(c.Flow, reason)
	}
	if f.hasIrreversibleCall() {
		return tooLate(c.Flow, reasonIrreversible)
	}
	if c.isInIrreversibleTx {
		return tooLate(c.Flow, "this transaction is that of a step after which nothing is undone; to undo the flow, return a final error from its irreversible step")
	}
	b.cancel(f, c.Cancellation)
	c.isAccepted = true
	if c.Operator != "" {
		b.acts = append(b.acts, acts.Record(b.now, c.Operator, c.Reason, "undo", countersign.NewSubject(countersign.JobSubject, f.id)))
	}
	return nil
}

const reasonIrreversible = "an irreversible step has succeeded; to keep a flow with rounds cancellable, such as a subscription, " +
	"call Continue right after that step, and wait at the beginning of the next round"

// hasIrreversibleCall reports whether the ledger has confirmed an irreversible call. The head says so only after the flow's next write.
func (f *openFlow) hasIrreversibleCall() bool {
	calls := f.calls()
	for name, step := range f.steps {
		if step.IsIrreversible && step.Outcome == nil && calls[name].State == jobstep.Done {
			return true
		}
	}
	return false
}

// calls returns what package ack has stored, for a flow that has asked for its whole history.
func (f *openFlow) calls() map[string]jobstep.Step {
	return jobstep.ByName(slices.Collect(maps.Values(f.receipts)))
}

// reasonAgainstCancel says why a cancellation would change nothing, or is empty.
func reasonAgainstCancel(f *openFlow) string {
	switch {
	case !f.isUnfinished():
		return describeEnd(f)
	case f.head.Cancel != nil:
		return "it was cancelled"
	case f.head.IsIrreversible:
		return reasonIrreversible
	case f.head.Undoing != nil:
		return "it has failed, and is being undone"
	}
	return ""
}

// cancel accepts a cancellation. A flow that has never run has nothing to undo, and need not wait for its time or its order key.
func (b *batch) cancel(f *openFlow, c flowstore.Cancellation) {
	b.changeHead(f).Cancel = &c
	if f.job.Epoch == 0 {
		b.end(f, c.End())
		return
	}
	// A step that kills its process may now be left behind. So a flow that is held for its crashes gets one more run.
	job := f.job
	job.UncountedAttempts = max(job.UncountedAttempts, job.Attempt-(occurrence.DefaultAttemptLimit-1))
	b.putJob(f, job) // also if that has changed nothing: see [batch.touch]
	b.wake(f)
	if job.State == occurrence.InProgress {
		b.notify(cancelNotice(f.id))
	}
}

// cancelChild cancels a child for its parent, unless it is too late for that. Before the undoing has begun, the parent asks only for
// its irreversible children. Of those, it cancels the ones that have never run and have an order key: they have had no effect, and
// may be waiting for a flow that waits for this parent.
//
// A child that has made an irreversible step ends with its round. Otherwise it could continue for ever, while its parent waits.
func (b *batch) cancelChild(parent, child *openFlow) {
	mayBeBlocked := child.job.Epoch == 0 && child.job.OrderKey != ""
	if child.damage != nil || (parent.head.Undoing == nil && !mayBeBlocked) {
		return
	}
	c := flowstore.Cancellation{Reason: flowstore.ReasonParentUndone}
	switch reasonAgainstCancel(child) {
	case "":
		b.cancel(child, c)
	case reasonIrreversible:
		b.keepOvertaken(child, c)
		b.touch(child)
	}
}

// OwnCancels has what a joined transaction must know to let a Tx step cancel its own flow. The zero value is ready for use.
type OwnCancels struct {
	mu           sync.Mutex
	accepted     map[string]ownCancel // by the id of the flow's job
	irreversible string               // the job of the flow that the transaction takes past its point of no return, or empty
}

type ownCancel struct {
	flowstore.Cancellation
	frame *savepoint.Frame // of the once.In that has asked for it, or nil
}

func (o *OwnCancels) add(job string, c ownCancel) {
	o.mu.Lock()
	defer o.mu.Unlock()
	txn.Put(&o.accepted, job, c)
}

// find returns the cancellation of a flow that the transaction has accepted and not rolled back, or nil.
func (o *OwnCancels) find(job string) *flowstore.Cancellation {
	o.mu.Lock()
	defer o.mu.Unlock()
	own, found := o.accepted[job]
	if !found || own.frame.IsUndone() {
		return nil
	}
	return &own.Cancellation
}

// BeginIrreversible implements [flowstore.Store].
func (s *flowStore) BeginIrreversible(job string) {
	s.own.mu.Lock()
	defer s.own.mu.Unlock()
	s.own.irreversible = job
}

func (o *OwnCancels) isIrreversible(job string) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.irreversible == job
}
