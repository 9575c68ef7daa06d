package flows

import (
	"context"
	"maps"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/port/flowstore"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine/internal/acts"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// Cancel implements [flowstore.Store].
func (s *flowStore) Cancel(ctx context.Context, req flowstore.Cancel) error {
	if err := txn.CheckCall(ctx, false, req.Flow.Check()); err != nil {
		return err
	}
	if err := countersign.CheckText("reason", req.Reason, occurrence.MaxErrorBytes); err != nil {
		return err
	}
	op := &cancel{Cancel: req, job: req.Flow.Job()}
	return s.execute(ctx, &request{operation: op, scope: req.Flow.Scope, job: op.job})
}

type cancel struct {
	flowstore.Cancel
	job string
}

func (c *cancel) ask(b *batch) {
	b.open(c.Flow.Scope, c.job, 0).asksAll = true
	b.openParent(c.Flow.Scope, c.Flow.ID)
}

func (c *cancel) decide(b *batch) error {
	f := b.byID[c.job]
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
	b.cancel(f, c.Cancellation)
	if c.Operator != "" {
		b.acts = append(b.acts, acts.Record(b.now, c.Operator, c.Reason, "undo", countersign.NewSubject(countersign.JobSubject, f.id)))
	}
	return nil
}

const reasonIrreversible = "an irreversible step has succeeded"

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
	b.touch(f)
	b.wake(f)
}
