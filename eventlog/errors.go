package eventlog

import (
	"fmt"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/errkind"
)

// SchemaError says that a schema can't be used: it is not a valid JSON schema of a
// supported draft, it has a reference to another document, or its evaluation could take
// too long. It matches [countersign.ErrMalformed] and [countersign.ErrRefused].
type SchemaError struct {
	Type       string
	Generation uint32
	Err        error // what is wrong, and where
}

func (e *SchemaError) Error() string {
	return fmt.Sprintf("eventlog: the schema of event type %.80q, generation %d: %v", e.Type, e.Generation, e.Err)
}

// Is reports whether target is the error's kind.
func (e *SchemaError) Is(target error) bool {
	return target == countersign.ErrMalformed || target == countersign.ErrRefused
}

// Unwrap returns the cause.
func (e *SchemaError) Unwrap() error { return errkind.Without(e.Err) }

// SchemaChangedError says that this generation of the event type is registered with
// another schema. Register the new schema as the next generation. The error matches
// [countersign.ErrRefused].
type SchemaChangedError struct {
	Type       string
	Generation uint32
}

func (e *SchemaChangedError) Error() string {
	return fmt.Sprintf("eventlog: event type %.80q is registered in generation %d with another schema: a changed schema is a new generation", e.Type, e.Generation)
}

// Is reports whether target is the error's kind.
func (e *SchemaChangedError) Is(target error) bool { return target == countersign.ErrRefused }

// ScopesViolatedError says that other events were appended that match the request's
// concurrency scopes. It has all violated scopes, in the order of the request. Nothing
// was written. Read the events again and repeat your decision. It matches
// [countersign.ErrConflict].
type ScopesViolatedError struct{ Violations []ScopeViolation }

func (e *ScopesViolatedError) Error() string {
	v := e.Violations[0]
	expected := "none yet"
	if n, ok := v.Expected.Number(); ok {
		expected = fmt.Sprint(n)
	}
	if v.Shorter {
		return fmt.Sprintf("eventlog: the sequence had %d events when the caller read it, and has fewer now", v.Expected.Length())
	}
	return fmt.Sprintf("eventlog: violated concurrency scopes: %d; the first (%.80q) expected %s and found %d", len(e.Violations), v.Scope.Label, expected, v.Actual)
}

// Is reports whether target is the error's kind.
func (e *ScopesViolatedError) Is(target error) bool { return target == countersign.ErrConflict }

// SequenceOverflowError says that the sequence has no numbers left. Continue in a new sequence. The error matches [countersign.ErrRefused].
type SequenceOverflowError struct {
	Sequence Sequence
	Next     uint64
}

func (e *SequenceOverflowError) Error() string {
	return fmt.Sprintf("eventlog: sequence %q has no numbers left after %d", e.Sequence.Name, e.Next)
}

// Is reports whether target is the error's kind.
func (e *SequenceOverflowError) Is(target error) bool { return target == countersign.ErrRefused }

// The operations that an [UnknownOutcomeError] names in Op.
const (
	OpAppend              = "append"
	OpRegisterEventTypes  = "register event types"
	OpRegisterConstraints = "register constraints"
	OpDropNamespace       = "drop namespace"
	OpClaimObserver       = "claim observer"
	OpSaveObserver        = "save observer"
	OpRetryPartition      = "retry partition"
	OpReplayObserver      = "replay observer"
	OpDropObserver        = "drop observer"
	OpIndex               = "complete constraint index"
)

// UnknownOutcomeError says that a request may or may not have been carried out. Repeat it, unless it is an append without a
// receipt. The error matches [countersign.ErrUnknownOutcome].
//
// You can repeat every operation except an append without a receipt, because its events
// may already be there. To find out, read the sequence from the number From on and look for
// your events, for example by their correlation id. If you don't find them, they can still
// appear until the context of the failed call has ended, and a later append of this process to
// the same sequence was answered.
type UnknownOutcomeError struct {
	Op       string
	Sequence Sequence // of an append or an observer
	From     uint64   // of an append: if its events were written, their numbers are at least this
	Err      error
}

func (e *UnknownOutcomeError) Error() string {
	if e.Op != OpAppend {
		return fmt.Sprintf("eventlog: the outcome of %q is unknown, repeat it: %v", e.Op, e.Err)
	}
	return fmt.Sprintf("eventlog: whether the events were appended to sequence %q is unknown; do not repeat the append blindly: read the sequence from number %d on and look for them: %v",
		e.Sequence.Name, e.From, e.Err)
}

// Is reports whether target is the error's kind.
func (e *UnknownOutcomeError) Is(target error) bool { return target == countersign.ErrUnknownOutcome }

// Unwrap returns the cause.
func (e *UnknownOutcomeError) Unwrap() error { return errkind.Without(e.Err) }

// IncarnationError says that the namespace was dropped since the caller read its number,
// cursor or observer. Events that were appended afterwards belong to a new sequence, whose
// numbers start again at 0. To go on, forget the old state and start at 0. The error matches
// [countersign.ErrRefused].
type IncarnationError struct {
	Sequence Sequence
	Expected uint64 // the incarnation that the caller knows
	Actual   uint64 // the sequence's own, or 0 if it has no events
}

func (e *IncarnationError) Error() string {
	return fmt.Sprintf("eventlog: the namespace of sequence %q was dropped: the sequence has the incarnation %d, and the number is of %d", e.Sequence.Name, e.Actual, e.Expected)
}

// Is reports whether target is the error's kind.
func (e *IncarnationError) Is(target error) bool { return target == countersign.ErrRefused }

// AheadError says that the caller's number is above the one that the next event gets. So the caller has seen events that the sequence does
// not have, as after the restore of a backup. If it went on, it would miss the events that get these numbers now. Rebuild what you have
// derived from the lost events. The error matches [countersign.ErrRefused].
type AheadError struct {
	Sequence Sequence
	From     uint64 // the caller's number
	Next     uint64 // the number that the next event gets
}

func (e *AheadError) Error() string {
	return fmt.Sprintf("eventlog: number %d is ahead of sequence %q, whose next event gets %d", e.From, e.Sequence.Name, e.Next)
}

// Is reports whether target is the error's kind.
func (e *AheadError) Is(target error) bool { return target == countersign.ErrRefused }
