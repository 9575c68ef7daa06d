package occurrence

import (
	"errors"
	"fmt"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/errkind"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/runner"
)

// This file has the errors with which a handler says what becomes of its job. [task.report] acts on them.

type notYet struct {
	delay    time.Duration
	err      error
	isSnooze bool // it does not count towards MaxPostponements
}

func (e *notYet) Error() string { return fmt.Sprintf("not before %v: %v", e.delay, e.err) }
func (e *notYet) Unwrap() error { return errkind.Without(e.err) }

// Is reports whether target is the error's kind: so metrics don't count a postponed occurrence as failed.
func (e *notYet) Is(target error) bool {
	return target == countersign.ErrRetryable || target == jobstep.ErrRoutine
}

// NotYet returns an error with which a handler postpones the occurrence. The attempt does not count. After [MaxPostponements], each
// further one is a failed attempt, so that a job which waits in vain is quarantined in the end. To wait without a limit, use [Snooze].
// reason is only logged.
func NotYet(delay time.Duration, reason error) error {
	return &notYet{delay: max(delay, time.Millisecond), err: reason}
}

var errSnoozed = errors.New("the job is snoozed")

// Snooze returns an error with which a handler lets its job run again after a delay. Unlike [NotYet], that never counts as a failure,
// however often the job does it. So a handler that polls for something should give up by itself, for example by [Claimed].RecordedAt.
func Snooze(delay time.Duration) error {
	return &notYet{delay: max(delay, time.Millisecond), err: errSnoozed, isSnooze: true}
}

// Never returns an error with which a handler quarantines the occurrence at once, because a retry can't succeed. That needs the
// attention of an operator: for a routine ending, use [Discard]. Never(nil) is nil.
func Never(err error) error { return runner.Never(err) }

// A discard has the mark of Never inside, so it is also final for a step or a gate, which can't discard a job.
type discard struct{ never error }

func (e *discard) Error() string { return e.never.Error() }
func (e *discard) Unwrap() error { return e.never }

// Is reports whether target is the error's kind: for metrics, a discarded job has an answer and no fault.
func (e *discard) Is(target error) bool { return target == countersign.ErrRefused }

// Discard returns an error with which a handler ends a job that has become pointless, such as one whose record was deleted. The job is
// [Cancelled], with the text of reason as its LastError. It is not retried, raises no alert, and retention deletes it as usual.
// [Job.OnGiveUp] does not run, and the transaction of [HandleTx] is rolled back.
//
// In a flow, it is a final error, as that of [Never] is. Discard(nil) is nil, so that completes the job.
func Discard(reason error) error {
	if reason == nil {
		return nil
	}
	return &discard{never: runner.Never(reason)}
}

func isDiscard(err error) bool {
	_, isMarked := errors.AsType[*discard](err)
	return isMarked
}

// IsFailure reports whether the result of a handler is worth reporting, as a middleware does to an error tracker. It is false for nil,
// for the errors of [NotYet], [Snooze], [Limit.Throttled] and [Discard], and for a flow that only sleeps, waits or was cancelled. A
// flow that ends with any other final error has failed.
//
// It sees only the error. To leave out a job that a shutdown or a cancellation has stopped, also check whether the handler's context has
// ended with [context.Canceled].
func IsFailure(err error) bool {
	return err != nil && !errors.Is(err, jobstep.ErrRoutine) && !isDiscard(err)
}
