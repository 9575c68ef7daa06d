package occurrence

import (
	"context"
	"errors"
	"fmt"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/repeat"
	"github.com/countersign/countersign/receipt"
)

var errHandlerAborted = errors.New("occurrence: the handler has panicked, or ended its goroutine")

// callHandler returns the handler's error, or that of a step which has ended the attempt. It returns only when no step runs.
func (t *task) callHandler(ctx context.Context) (err error) {
	ctx = t.withOwnWork(ctx)
	t.logContext.Set(ctx)
	job := t.Claimed
	job.attempt = jobstep.Carry(ctx, t.leaseCtx, t.stopping, &t.steps, flowHost{t})
	err = errHandlerAborted
	defer func() { err = t.awaitSteps(ctx, err) }()
	return t.handlers[t.Trigger](ctx, job)
}

// awaitSteps waits for the steps that the handler has left running, and returns the error of the attempt. After a success they
// finish their work, and their errors count. After a failure their context ends.
func (t *task) awaitSteps(ctx context.Context, returned error) error {
	running := t.steps.NoteReturn()
	t.steps.FailIfUnread()
	err := t.withHalt(returned)
	switch {
	case running == "":
		return err
	case returned != nil && !errors.Is(returned, jobstep.ErrStillRunning):
		t.stop(nil)
	default:
		t.log().Warn("worker: a handler has returned while one of its steps was running", "step", running)
	}
	missed := t.steps.AwaitLateSteps(ctx)
	if returned != nil {
		return err
	}
	return t.withHalt(missed)
}

// withHalt returns the error of a step that has ended the attempt, or else err.
func (t *task) withHalt(err error) error {
	if t.flowEnd.Load() != nil { // a flow has dealt with the halts of its calls
		return err
	}
	halt := t.steps.Halted()
	isPassedOn := halt.Wait == nil && errors.Is(err, halt.Err) // the handler may have added to the error
	if halt.Err == nil || isPassedOn {
		return err
	}
	return halt.Err
}

// reasonToHold says why the job must wait for a deployment or an operator, and what they can do. It is empty if it need not.
func (t *task) reasonToHold(ctx context.Context, out outcome) (string, error) {
	if jobstep.IsMisfit(out.err) {
		return "the job is held until you deploy code that can read what it has stored: " + repeat.WithoutURLSecrets(out.err), nil
	}
	if t.onlySeemsToProgress(out) {
		const text = "the job is held, because each of its attempts stores steps under new names: deploy code whose names don't depend on the time or the attempt: %v"
		return fmt.Sprintf(text, repeat.WithoutURLSecrets(out.err)), nil
	}
	if out.err != nil && t.steps.Halted().Reason != jobstep.Blocked {
		return "", nil
	}
	call, found, err := findDoubt(ctx, &t.steps, t.queue, t.Claimed)
	if err != nil || !found {
		return "", err
	}
	const text = "the job is held, because its handler has not looked up a call of an earlier attempt: resolve the call, or deploy code that makes it first: %v"
	return fmt.Sprintf(text, inDoubt(call)), nil
}

// mostForsaken is how many failed attempts can store steps that are never asked for again, before the job is held.
const mostForsaken = 30

// onlySeemsToProgress reports whether a failing job keeps resetting its attempts with steps that it does not resume from. With
// the time in a name, it would repeat an effect each second, for ever. It is held and not quarantined, because a handler that
// asks only for the items that are left looks the same.
func (t *task) onlySeemsToProgress(out outcome) bool {
	_, isPostponed := errors.AsType[*notYet](out.err)
	hasFailed := out.err != nil && !isPostponed && !jobstep.IsHopeless(out.err) && t.steps.Halted().Err == nil && !out.wasStopped
	return hasFailed && t.steps.HasProgress() && t.UncountedAttempts >= mostForsaken-1 && t.steps.CountForsaken() >= mostForsaken
}

// checkSteps returns an error if the job can't be completed now.
func (c Claimed) checkSteps(ctx context.Context, tx Queue) error {
	steps := jobstep.Of(c)
	if name := steps.FindRunning(); name != "" {
		return steps.Fail(&StepError{Step: name, Err: jobstep.ErrStillRunning})
	}
	steps.FailIfUnread()
	if err := steps.Halted().Err; err != nil { // the handler has ignored the error of a step
		return err
	}
	call, found, err := findDoubt(ctx, steps, tx, c)
	if err != nil || !found {
		return err
	}
	return steps.Halt(ctx, jobstep.Halt{Err: inDoubt(call), Reason: jobstep.Blocked})
}

// findDoubt returns a call of an earlier attempt that is still in doubt.
func findDoubt(ctx context.Context, steps *jobstep.Attempt, q Queue, job Claimed) (call jobstep.Step, found bool, err error) {
	return steps.FindDoubt(job.Epoch, func() ([]receipt.Receipt, error) {
		receipts, err := readReceiptsOf(ctx, q, job)
		if errors.Is(err, countersign.ErrRefused) { // the job must not stay unfinished for that
			return nil, nil
		}
		return receipts, err
	})
}

// readReceiptsOf prefers ListReceipts, which reads neither the payload nor other namespaces. A wrapper can hide it.
func readReceiptsOf(ctx context.Context, q Queue, job Claimed) ([]receipt.Receipt, error) {
	if db, ok := q.(receipt.Store); ok {
		return db.ListReceipts(ctx, listingOf(job))
	}
	stored, err := q.ReadOccurrence(ctx, ReadOccurrence{Scope: job.Scope, ID: job.ID})
	return stored.Receipts, err
}
