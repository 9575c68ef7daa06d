package flows

import (
	"slices"
	"strings"

	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
)

// currentWait returns what wakes a flow, or nil if it waits only for its time.
func currentWait(job occurrence.Occurrence, history flowstore.History) *flowstore.Waiting {
	if wait := history.Wait; wait != nil && wait.Epoch == job.Epoch && job.State == occurrence.Waiting {
		return wait
	}
	return nil
}

// lastStep returns the step in which a flow waits, unless it is being undone.
func lastStep(history flowstore.History) flowstore.Step {
	if len(history.Steps) == 0 {
		return flowstore.Step{}
	}
	return history.Steps[len(history.Steps)-1]
}

// checkWaiting checks that a flow which is not due says what it waits for, and has not missed that.
func (w *world) checkWaiting(b *flowBooks, history flowstore.History) {
	job := b.job
	left := job.DueAt.Sub(w.Now())
	if job.State != occurrence.Waiting || left <= 0 {
		return
	}
	isHeld := !job.HeldSince.IsZero()
	isInDoubt := slices.ContainsFunc(history.Steps, flowstore.Step.IsInDoubt) // the ledger names that
	switch {
	case isHeld && job.LastError == "":
		w.fail("%s is held without a reason", b.key)
	case isHeld && left > occurrence.LongestRetry:
		w.fail("%s is held, and is not tried again for %v", b.key, left)
	case job.WaitsFor == "" && job.LastError == "" && !isInDoubt && left > occurrence.FirstRetry:
		w.fail("%s waits for %v, and does not say for what", b.key, left)
	}

	for _, step := range history.Steps {
		if isHeld && step.IsStuck && step.Outcome == nil && step.Retries == history.Retries {
			b.current().stuckSince[step.Name] = w.Now()
		}
	}

	wait := currentWait(job, history)
	switch {
	case wait == nil:
	case history.Undoing == nil && lastStep(history).Kind == flowstore.KindFirst && !w.mustEndCancelled(b):
		w.checkWaitForFirst(b, lastStep(history))
	case wait.Missing > 0:
		w.checkWaitForChildren(b, history)
	case w.mustEndCancelled(b):
		w.fail("%s waits for %s after its cancellation", b.key, job.WaitsFor)
	case wait.Signal != "" && b.nextSignal(wait.Signal) != nil:
		w.fail("%s waits for a signal that has come", b.key)
	}
}

// checkStatus checks that the operators' status names what each flow waits for.
func (w *world) checkStatus(unfinished []*flowBooks) {
	backlogs, err := ops.Status(w.ctx, w.db)
	w.must(err)
	for _, b := range unfinished {
		if b.job.State != occurrence.Waiting || b.job.DueAt.Sub(w.Now()) <= occurrence.FirstRetry {
			continue
		}
		name, _ := jobstep.FlowName(b.job.Trigger)
		namesIt := func(backlog ops.Backlog) bool {
			switch {
			case backlog.Flow != name:
				return false
			case !b.job.HeldSince.IsZero():
				return backlog.Stuck > 0 && backlog.Note != ""
			}
			return backlog.WaitsFor != "" && strings.Contains(backlog.WaitsFor, b.job.WaitsFor)
		}
		if !slices.ContainsFunc(backlogs, namesIt) {
			w.fail("%s waits for %q with the error %q, and the status has only %+v", b.key, b.job.WaitsFor, b.job.LastError, backlogs)
		}
	}
}

func (w *world) checkWaitForChildren(b *flowBooks, history flowstore.History) {
	for _, step := range history.Steps {
		if history.Wait.EndsAtFailure && step.HasFailed() && step.Child != nil && step.Child.AwaitedIn == history.Wait.Epoch {
			w.fail("%s sleeps through the failure of the child %q", b.current(), step.Name)
		}
	}
	hasUnfinished := false
	for _, child := range w.childrenOf(b.current()) {
		if !child.job.EndedAt.IsZero() {
			continue
		}
		hasUnfinished = true
		if history.Undoing == nil || child.role == amendment {
			continue
		}
		if head := w.historyOf(child).Head; head.Cancel == nil && head.Undoing == nil && !head.IsIrreversible {
			w.fail("%s is being undone, and has not cancelled %s", b.key, child.key)
		}
		child.lastRound = child.current().number
	}
	switch {
	case !hasUnfinished:
		w.fail("%s waits for children that have all ended", b.key)
	case w.mustEndCancelled(b) && history.Undoing == nil:
		w.fail("%s waits for %s after its cancellation", b.key, b.job.WaitsFor)
	}
}

// childOf returns the flow that the step with a key has started, or nil.
func (w *world) childOf(b *flowBooks, step string) *flowBooks {
	for _, child := range w.flows {
		if child.job.IdempotencyID == jobstep.ChildID(b.job.ID, step) {
			return child
		}
	}
	return nil
}

func (w *world) childrenOf(rb *roundBooks) (children []*flowBooks) {
	for _, other := range w.flows {
		if other.parentKey() == rb.flow.key && other.startedIn == rb.number {
			children = append(children, other)
		}
	}
	return children
}
