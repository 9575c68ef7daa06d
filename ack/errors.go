package ack

import (
	"fmt"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/errkind"
)

// A Reason says why a request was refused.
type Reason string

// The reasons of a [*RefusedError].
const (
	StaleOwner Reason = "stale_owner" // the worker has given the message back, or another one has reserved it since
	NotAllowed Reason = "not_allowed" // the event is not possible in the record's state
	NoEvidence Reason = "no_evidence" // there is no evidence id
)

// RefusedError says that evidence can't be recorded. Nothing was written. Read the record again. The error matches
// [countersign.ErrRefused], and [ErrNoEvidence] if that is its reason.
type RefusedError struct {
	Key    string
	State  State // of the record; empty if there is none
	Event  Event
	Reason Reason
}

func (e *RefusedError) Error() string {
	if e.State == "" && e.Reason == NotAllowed {
		return fmt.Sprintf("ack: %s was refused: there is no record with the key %.80q", e.Event, e.Key)
	}
	return fmt.Sprintf("ack: %s was refused for message %.80q in state %q: %s", e.Event, e.Key, e.State, e.Reason)
}

// Is reports whether target is the error's kind, or [ErrNoEvidence].
func (e *RefusedError) Is(target error) bool {
	return target == countersign.ErrRefused || e.Reason == NoEvidence && target == ErrNoEvidence
}

// ErrNoEvidence says that an effect can't be confirmed, because there is no evidence of it. Return the id under which the other system
// knows the effect. The error matches [countersign.ErrRefused].
var ErrNoEvidence error = noEvidence{}

type noEvidence struct{}

func (noEvidence) Error() string { return "ack: there is no evidence of the effect" }

func (noEvidence) Is(target error) bool { return target == countersign.ErrRefused }

// ReservedError says that another worker has reserved the message. Nothing was written. Try again after its reservation has ended. The
// error matches [countersign.ErrRetryable].
type ReservedError struct {
	Key   string
	Until time.Time
}

func (e *ReservedError) Error() string {
	return fmt.Sprintf("ack: message %.80q is reserved until %v", e.Key, e.Until)
}

// Is reports whether target is the error's kind.
func (e *ReservedError) Is(target error) bool { return target == countersign.ErrRetryable }

// UnknownOutcomeError says that a request may or may not have been carried out. Repeat it. It matches
// [countersign.ErrUnknownOutcome].
type UnknownOutcomeError struct {
	Key string
	Err error
}

func (e *UnknownOutcomeError) Error() string {
	return fmt.Sprintf("ack: nobody knows whether the evidence about %.80q was recorded: %v", e.Key, e.Err)
}

// Is reports whether target is the error's kind.
func (e *UnknownOutcomeError) Is(target error) bool { return target == countersign.ErrUnknownOutcome }

// Unwrap returns the cause.
func (e *UnknownOutcomeError) Unwrap() error { return errkind.Without(e.Err) }
