package receipt

import (
	"errors"
	"fmt"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/errkind"
)

// UnknownReceiptError says that the effect has no receipt. It matches
// [countersign.ErrRefused].
type UnknownReceiptError struct{ Key Key }

func (e *UnknownReceiptError) Error() string {
	return fmt.Sprintf("receipt: occurrence %q has no receipt of effect %q", e.Key.Occurrence, e.Key.Effect)
}

// Is reports whether target is the error's kind.
func (e *UnknownReceiptError) Is(target error) bool { return target == countersign.ErrRefused }

// UnsettledError says that another request has written the same receipt first, but that
// receipt could not be read. This request wrote nothing. Repeat it. The error matches
// [countersign.ErrRetryable].
type UnsettledError struct {
	Key Key
	Err error
}

func (e *UnsettledError) Error() string {
	return fmt.Sprintf("receipt: the receipt of effect %q of occurrence %q is not settled, try again: %v", e.Key.Effect, e.Key.Occurrence, e.Err)
}

// Is reports whether target is the error's kind.
func (e *UnsettledError) Is(target error) bool { return target == countersign.ErrRetryable }

// Unwrap returns the cause.
func (e *UnsettledError) Unwrap() error { return errkind.Without(e.Err) }

// UnknownOutcomeError says that the receipt and its events may or may not have been
// committed. Repeat the same request, or read the receipt. The error matches
// [countersign.ErrUnknownOutcome].
type UnknownOutcomeError struct {
	Key Key
	Err error
}

func (e *UnknownOutcomeError) Error() string {
	return fmt.Sprintf("receipt: whether effect %q of occurrence %q was committed is unknown, repeat the request: %v", e.Key.Effect, e.Key.Occurrence, e.Err)
}

// Is reports whether target is the error's kind.
func (e *UnknownOutcomeError) Is(target error) bool { return target == countersign.ErrUnknownOutcome }

// Unwrap returns the cause.
func (e *UnknownOutcomeError) Unwrap() error { return errkind.Without(e.Err) }

// RefusesDelivery reports whether an error of this package means that this message can never
// succeed: an id or a response is malformed, or an event breaks its schema. Then you can reject
// the message for good. After all other errors, the message must be delivered again.
func RefusesDelivery(err error) bool {
	violations, _ := errors.AsType[*eventlog.ViolationsError](err)
	return errors.Is(err, countersign.ErrMalformed) ||
		violations != nil && slices.ContainsFunc(violations.Violations, func(v eventlog.Violation) bool { return v.Kind == eventlog.SchemaViolation })
}
