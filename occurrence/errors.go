package occurrence

import (
	"fmt"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/errkind"
	"github.com/countersign/countersign/internal/errtext"
)

// UnknownTriggerError says that the trigger is not registered in the event store. Nothing was recorded. A job kind from [Define] needs no
// registration. The error matches [countersign.ErrRefused].
type UnknownTriggerError struct{ EventStore, Trigger string }

func (e *UnknownTriggerError) Error() string {
	return fmt.Sprintf("occurrence: trigger %.80q is not registered in event store %.80q; record the job with a job kind from occurrence.Define, or call RegisterTriggers first", e.Trigger, e.EventStore)
}

// Is reports whether target is the error's kind.
func (e *UnknownTriggerError) Is(target error) bool { return target == countersign.ErrRefused }

// IDConflictError says that the occurrence was recorded before with another payload or kind, which stands. Give each new job its own id,
// and keep changing values such as the current time out of its payload. The error matches [countersign.ErrRefused].
type IDConflictError struct{ Trigger, IdempotencyID string }

func (e *IDConflictError) Error() string {
	return fmt.Sprintf("occurrence: job %.80q of kind %.80q was recorded before with another payload; give each new job its own ID, and repeat a job with the same payload", e.IdempotencyID, e.Trigger)
}

// Is reports whether target is the error's kind.
func (e *IDConflictError) Is(target error) bool { return target == countersign.ErrRefused }

// A Violation says why a payload is invalid. It contains no part of the payload.
type Violation struct {
	Pointer string // JSON pointer into the payload
	Keyword string // of the schema, as in "required"; empty if the payload is not JSON with one clear meaning
	Message string
}

// PayloadInvalidError says that the payload does not match the trigger's schema, or is not JSON with
// one clear meaning. Nothing was recorded. It matches [countersign.ErrRefused].
//
// It lists up to 1,000 violations, or fewer if their pointers are very long or the batch has 10,000
// already, but always the first one.
type PayloadInvalidError struct {
	Trigger, IdempotencyID string
	Violations             []Violation
}

func (e *PayloadInvalidError) Error() string {
	const maxShown = 5
	var b strings.Builder
	fmt.Fprintf(&b, "occurrence: the payload of %.80q of trigger %.80q is invalid", e.IdempotencyID, e.Trigger)
	for i, v := range e.Violations {
		if i == maxShown {
			fmt.Fprintf(&b, "; and %d more", len(e.Violations)-maxShown)
			break
		}
		fmt.Fprintf(&b, "; at %.80q: %s", v.Pointer, v.Message)
	}
	if len(e.Violations) > 0 {
		b.WriteString(errtext.RemedyFor(e.Violations[0].Message))
	}
	return b.String()
}

// Is reports whether target is the error's kind.
func (e *PayloadInvalidError) Is(target error) bool { return target == countersign.ErrRefused }

// UnknownOccurrenceError says that there is no occurrence with this id in the queue. It matches
// [countersign.ErrRefused].
type UnknownOccurrenceError struct{ ID string }

func (e *UnknownOccurrenceError) Error() string {
	return fmt.Sprintf("occurrence: there is no job %s in this queue; check its id, its job kind and the Scope that it was recorded in", e.ID)
}

// Is reports whether target is the error's kind.
func (e *UnknownOccurrenceError) Is(target error) bool { return target == countersign.ErrRefused }

// LeaseLostError says that the occurrence is not claimed under this lease any more: another worker has claimed it, the lease was settled in
// another way, or an operator has decided about it. Nothing has changed. If it is the [context.Cause] in a handler, return from the
// handler. The error matches [countersign.ErrRefused].
type LeaseLostError struct {
	Lease   Lease
	Current uint64 // the occurrence's epoch
	State   State
}

func (e *LeaseLostError) Error() string {
	return fmt.Sprintf("occurrence: the lease of job %s in epoch %d was lost: the job is %s in epoch %d; stop working on it", e.Lease.ID, e.Lease.Epoch, e.State, e.Current)
}

// Is reports whether target is the error's kind.
func (e *LeaseLostError) Is(target error) bool { return target == countersign.ErrRefused }

// NotQuarantinedError says that an operator can't retry the occurrence, because it is not
// quarantined. It matches [countersign.ErrRefused].
type NotQuarantinedError struct {
	ID    string
	State State
}

func (e *NotQuarantinedError) Error() string {
	return fmt.Sprintf("occurrence: job %s is %s, not quarantined; only a quarantined job can be retried", e.ID, e.State)
}

// Is reports whether target is the error's kind.
func (e *NotQuarantinedError) Is(target error) bool { return target == countersign.ErrRefused }

// FinishedError says that an operator can't cancel the occurrence, because it has ended. It matches
// [countersign.ErrRefused].
type FinishedError struct {
	ID    string
	State State
}

func (e *FinishedError) Error() string {
	return fmt.Sprintf("occurrence: job %s is %s; a job that has ended can't be cancelled", e.ID, e.State)
}

// Is reports whether target is the error's kind.
func (e *FinishedError) Is(target error) bool { return target == countersign.ErrRefused }

// The operations that an [UnknownOutcomeError] names in Op. An adapter returns the one of the method whose commit is in
// doubt. The built-in backends also name other operations, such as those of flows and schedules.
const (
	OpRecord   = "record"   // RecordOccurrences
	OpClaim    = "claim"    // ClaimOccurrences
	OpRenew    = "renew"    // RenewLease
	OpComplete = "complete" // CompleteOccurrence
	OpFail     = "fail"     // FailOccurrence
	OpRelease  = "release"  // ReleaseOccurrence

	OpCancel           = "cancel"            // CancelOccurrence
	OpConfigure        = "configure"         // ConfigureTrigger, and the requests that configure limits
	OpExpireWorker     = "expire worker"     // ExpireWorker
	OpPrune            = "prune"             // PruneOccurrences
	OpRetryQuarantined = "retry quarantined" // RetryQuarantined of a remote client
)

// UnknownOutcomeError says that a request may or may not have been carried out. Repeat it. A job that was enqueued without an id can then
// exist twice. After a claim, a [Worker] gives its jobs back, and other leases that you have not seen end by themselves. The error matches
// [countersign.ErrUnknownOutcome].
type UnknownOutcomeError struct {
	Op  string // what was asked for, such as [OpComplete]
	Err error
}

func (e *UnknownOutcomeError) Error() string {
	return fmt.Sprintf("occurrence: the outcome of %q is unknown, repeat it: %v", e.Op, e.Err)
}

// Is reports whether target is the error's kind.
func (e *UnknownOutcomeError) Is(target error) bool { return target == countersign.ErrUnknownOutcome }

// Unwrap returns the cause.
func (e *UnknownOutcomeError) Unwrap() error { return errkind.Without(e.Err) }

// LeaseExpiredError is the [context.Cause] in a handler if the worker could not renew the lease in time, or if a remote worker has lost the
// connection to its server. Return from the handler. The error matches [countersign.ErrRetryable].
type LeaseExpiredError struct {
	ID  string
	Err error // of the last attempt to renew the lease, or nil
}

func (e *LeaseExpiredError) Error() string {
	return fmt.Sprintf("occurrence: the lease of job %s was not renewed in time, so another worker may run it: return from the handler, and check the connection to the database: %v", e.ID, e.Err)
}

// Is reports whether target is the error's kind.
func (e *LeaseExpiredError) Is(target error) bool { return target == countersign.ErrRetryable }

// Unwrap returns the error of the renewal.
func (e *LeaseExpiredError) Unwrap() error { return errkind.Without(e.Err) }

// OverrunError says that some handlers were still running when [Worker.Run] returned. When their leases end, other workers can claim these
// occurrences. Let handlers return when their context ends. The error matches [countersign.ErrRetryable].
type OverrunError struct{ Occurrences []Claimed }

func (e *OverrunError) Error() string {
	return fmt.Sprintf("occurrence: the worker has stopped, and the handlers of %d jobs are still running: let handlers return when their context ends, or raise WorkerOptions.StopTimeout", len(e.Occurrences))
}

// Is reports whether target is the error's kind.
func (e *OverrunError) Is(target error) bool { return target == countersign.ErrRetryable }
