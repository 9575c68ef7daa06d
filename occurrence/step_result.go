package occurrence

import (
	"fmt"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/errkind"
	"github.com/countersign/countersign/internal/jobstep"
)

// doubtDelay is how long a handler waits before it looks again at a call of another job.
const doubtDelay = 5 * time.Minute

// StepResult returns the result of a step or a call of a job, for example in [Job.OnGiveUp]. o must have its receipts, as after
// [Queue.ReadOccurrence].
//
// isDone is false if the job has no such result. Then a [StepTx] has written nothing, and a call has not happened, or an operator has
// given it up. The function of a [Step] may have had its effect all the same.
//
// If a call is in doubt, the error is an [*InDoubtError] in a [NotYet]: a handler that returns it runs again after five minutes. If the
// result was erased or does not fit T, it is a [*StepError]. After a result that does not fit, the job of OnGiveUp is
// held, whatever its handler returns, unless that reads the result again with a type that fits.
//
// Deprecated: In a flow, declare the undo beside its step, such as with flow.Undo. It gets the step's result.
func StepResult[T any](o Occurrence, name string) (result T, isDone bool, err error) {
	stored, found := jobstep.ByName(o.Receipts)[name]
	switch {
	case found && stored.State == jobstep.Open:
		return result, false, NotYet(doubtDelay, inDoubt(stored))
	case !found || stored.State != jobstep.Done && stored.State != jobstep.Erased:
		return result, false, nil
	}
	err = jobstep.Decode(stored, &result)
	if err != nil {
		err = &StepError{Step: name, Err: err}
	}
	jobstep.Of(o).NoteRead(name, err)
	return result, err == nil, err
}

// StepError says that a step was used wrongly, or that its result can't be stored or read. The attempt fails, so you can deploy a fix
// before the job is quarantined. If a stored result does not fit its type, the job is held instead: see [Occurrence].HeldSince. It
// matches [countersign.ErrRefused].
type StepError struct {
	Step string
	Err  error
}

func (e *StepError) Error() string { return fmt.Sprintf("occurrence: step %.80q: %v", e.Step, e.Err) }

// Is reports whether target is the error's kind.
func (e *StepError) Is(target error) bool { return target == countersign.ErrRefused }

// Unwrap returns the cause.
func (e *StepError) Unwrap() error { return errkind.Without(e.Err) }

// InDoubtError says that nobody knows yet whether the call of a step has happened. Return it from the handler: the job then waits for the
// look-up or for an operator. The error matches [countersign.ErrRetryable].
type InDoubtError struct {
	Step    string
	Subject countersign.Subject // that an operator can resolve
	Err     error               // of the call or its look-up in this attempt, or nil
}

func inDoubt(call jobstep.Step) error {
	return &InDoubtError{Step: call.Name, Subject: countersign.NewSubject(countersign.DeliverySubject, call.Record)}
}

func (e *InDoubtError) Error() string {
	text := fmt.Sprintf("occurrence: nobody knows yet whether the call of step %.80q has happened (%s)", e.Step, e.Subject)
	if e.Err != nil {
		text += fmt.Sprintf(": %v", e.Err)
	}
	return text
}

// Is reports whether target is the error's kind.
func (e *InDoubtError) Is(target error) bool { return target == countersign.ErrRetryable }

// Unwrap returns the cause.
func (e *InDoubtError) Unwrap() error { return errkind.Without(e.Err) }
