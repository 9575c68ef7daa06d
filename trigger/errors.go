package trigger

import (
	"fmt"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/errkind"
)

// SchemaError says that a schema can't be used: it is not a valid JSON schema of a supported
// draft, it has a reference to another document, or its evaluation could take too long. It
// matches [countersign.ErrMalformed] and [countersign.ErrRefused].
type SchemaError struct {
	Trigger string
	Err     error // what is wrong, and where
}

func (e *SchemaError) Error() string {
	return fmt.Sprintf("trigger: the schema of %.80q: %v", e.Trigger, e.Err)
}

// Is reports whether target is the error's kind.
func (e *SchemaError) Is(target error) bool {
	return target == countersign.ErrMalformed || target == countersign.ErrRefused
}

// Unwrap returns the cause.
func (e *SchemaError) Unwrap() error { return errkind.Without(e.Err) }

// ComplianceError says that a schema has compliance metadata: the keyword "compliance". That keyword asks for
// encryption, but payloads are stored as plain text. Remove it. To erase a payload's personal data later, give its job
// a data subject. If the data must be encrypted, put only an id into the payload. The error matches
// [countersign.ErrRefused].
type ComplianceError struct {
	Trigger string
	Pointer string // JSON pointer of the keyword in the schema
}

func (e *ComplianceError) Error() string {
	return fmt.Sprintf("trigger: the schema of %.80q has compliance metadata at %.200q, and payloads are stored as plain text", e.Trigger, e.Pointer)
}

// Is reports whether target is the error's kind.
func (e *ComplianceError) Is(target error) bool { return target == countersign.ErrRefused }

// UnknownOutcomeError says that triggers may or may not have been registered. Repeat the
// registration. It matches [countersign.ErrUnknownOutcome].
type UnknownOutcomeError struct{ Err error }

func (e *UnknownOutcomeError) Error() string {
	return fmt.Sprintf("trigger: it is unknown whether the triggers were registered, register them again: %v", e.Err)
}

// Is reports whether target is the error's kind.
func (e *UnknownOutcomeError) Is(target error) bool { return target == countersign.ErrUnknownOutcome }

// Unwrap returns the cause.
func (e *UnknownOutcomeError) Unwrap() error { return errkind.Without(e.Err) }
