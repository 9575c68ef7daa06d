package durable

import (
	"errors"
	"fmt"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/errkind"
	"github.com/countersign/countersign/internal/reserved"
)

// An IdentityKind says which kind of identity was reused with other content.
type IdentityKind string

const (
	OwnerIdentity   IdentityKind = "owner"   // the owner exists with another mode
	InboxIdentity   IdentityKind = "inbox"   // the inbox id exists with another fingerprint
	EffectIdentity  IdentityKind = "effect"  // the effect exists with other content
	ReceiptIdentity IdentityKind = "receipt" // the receipt exists with another effect, outcome, payload or version
)

// IdentityConflictError says that an id already exists with other content. The existing record stays as it is. Give each new message its
// own id. The error matches [countersign.ErrRefused].
type IdentityConflictError struct {
	Kind  IdentityKind
	Owner string
	ID    string // the reused id; for OwnerIdentity the owner's id
}

func (e *IdentityConflictError) Error() string {
	if e.Kind == OwnerIdentity {
		return fmt.Sprintf("durable: owner %q exists in the other mode", e.Owner)
	}
	if e.Kind == EffectIdentity && reserved.IsOwner(e.Owner) { // the caller has used relay.Send, and knows nothing of owners
		return fmt.Sprintf("relay: outbox message %q with key %q was sent before with another kind or payload; give each new message its own ID, or leave ID empty",
			e.ID, reserved.KeyOf(e.Owner))
	}
	return fmt.Sprintf("durable: owner %q: %s id %q is known with other content", e.Owner, e.Kind, e.ID)
}

// Is reports whether target is the error's kind.
func (e *IdentityConflictError) Is(target error) bool { return target == countersign.ErrRefused }

// UnknownOwnerError says that the owner does not exist. It matches
// [countersign.ErrRefused].
type UnknownOwnerError struct{ Owner string }

func (e *UnknownOwnerError) Error() string {
	return fmt.Sprintf("durable: unknown owner %q; check the id, or create the owner first", e.Owner)
}

// Is reports whether target is the error's kind.
func (e *UnknownOwnerError) Is(target error) bool { return target == countersign.ErrRefused }

// StaleFenceError says that the request's fence is not the owner's current one. If it is smaller, another process has acquired the owner.
// If it is greater, it was never given out. Stop working on the owner, or acquire it again. The error matches [countersign.ErrRefused].
type StaleFenceError struct {
	Owner   string
	Fence   uint64 // the request's
	Current uint64
}

func (e *StaleFenceError) Error() string {
	if e.Fence > e.Current {
		return fmt.Sprintf("durable: owner %q: fence %d was never given, the current one is %d", e.Owner, e.Fence, e.Current)
	}
	return fmt.Sprintf("durable: owner %q: fence %d is not the current fence %d: another holder has acquired the owner; stop working on it, or acquire it again", e.Owner, e.Fence, e.Current)
}

// Is reports whether target is the error's kind.
func (e *StaleFenceError) Is(target error) bool { return target == countersign.ErrRefused }

// PositionConflictError says that the owner is not at the position that the commit
// expects. Load the owner and decide again. It matches [countersign.ErrConflict].
type PositionConflictError struct {
	Owner    string
	Expected uint64
	Actual   uint64
}

func (e *PositionConflictError) Error() string {
	return fmt.Sprintf("durable: owner %q: expected position %d, is at %d; load the owner and decide again", e.Owner, e.Expected, e.Actual)
}

// Is reports whether target is the error's kind.
func (e *PositionConflictError) Is(target error) bool { return target == countersign.ErrConflict }

// UnknownEffectError says that a receipt names an effect that is neither in the
// outbox nor in the commit. It matches [countersign.ErrRefused].
type UnknownEffectError struct {
	Owner     string
	ReceiptID string
	EffectID  string
}

func (e *UnknownEffectError) Error() string {
	return fmt.Sprintf("durable: owner %q: receipt %q names the unknown effect %q", e.Owner, e.ReceiptID, e.EffectID)
}

// Is reports whether target is the error's kind.
func (e *UnknownEffectError) Is(target error) bool { return target == countersign.ErrRefused }

// EffectAlreadyReceiptedError says that the effect already has a terminal receipt with
// another id. It matches [countersign.ErrRefused].
type EffectAlreadyReceiptedError struct {
	Owner      string
	EffectID   string
	ReceiptID  string // the request's
	RecordedAs string // the id of the existing receipt
}

func (e *EffectAlreadyReceiptedError) Error() string {
	return fmt.Sprintf("durable: owner %q: effect %q has receipt %q, so %q is refused", e.Owner, e.EffectID, e.RecordedAs, e.ReceiptID)
}

// Is reports whether target is the error's kind.
func (e *EffectAlreadyReceiptedError) Is(target error) bool { return target == countersign.ErrRefused }

// StateModeMismatchError says that a state change, a machine or a read does not fit the owner's
// mode. It matches [countersign.ErrRefused].
type StateModeMismatchError struct {
	Owner string
	Mode  Mode
}

func (e *StateModeMismatchError) Error() string {
	return fmt.Sprintf("durable: owner %q: the request does not fit its mode %s", e.Owner, e.Mode)
}

// Is reports whether target is the error's kind.
func (e *StateModeMismatchError) Is(target error) bool { return target == countersign.ErrRefused }

// PositionOverflowError says that the commit would assign a position above 2^63-1. Continue with a new owner. The error matches
// [countersign.ErrRefused].
type PositionOverflowError struct {
	Owner    string
	Position uint64
}

func (e *PositionOverflowError) Error() string {
	return fmt.Sprintf("durable: owner %q: no position is left after %d", e.Owner, e.Position)
}

// Is reports whether target is the error's kind.
func (e *PositionOverflowError) Is(target error) bool { return target == countersign.ErrRefused }

// FenceDidNotAdvanceError says that the new fence is not greater than the
// current one. It matches [countersign.ErrRefused].
type FenceDidNotAdvanceError struct {
	Owner   string
	Fence   uint64 // the request's
	Current uint64
}

func (e *FenceDidNotAdvanceError) Error() string {
	return fmt.Sprintf("durable: owner %q: fence %d does not advance the current fence %d", e.Owner, e.Fence, e.Current)
}

// Is reports whether target is the error's kind.
func (e *FenceDidNotAdvanceError) Is(target error) bool { return target == countersign.ErrRefused }

// The operations that an [UnknownOutcomeError] names in Op.
const (
	OpCommit        = "commit"
	OpRecordReceipt = "record receipt"
	OpCreateOwner   = "create owner"
	OpAdvanceFence  = "advance fence"
	OpCloseOwner    = "close owner"
	OpEraseOwner    = "erase owner"
	OpTransaction   = "transaction"
	OpStatement     = "statement"

	OpSaveStateCheckpoint = "save state checkpoint"
)

// UnknownOutcomeError says that a request was sent, but its result is not known: the
// connection was lost, or the context ended, during the commit. If the request has an id, repeat it.
//
// In detail, that depends on Op:
//
//   - [OpCommit] and [OpRecordReceipt]: repeat the same request. If the first one was
//     committed, the result is a Duplicate. Otherwise the request is carried out now.
//   - [OpSaveStateCheckpoint]: repeat it, or leave it.
//   - [OpCreateOwner]: repeat it. An existing owner is returned unchanged.
//   - [OpCloseOwner] and [OpEraseOwner]: repeat it. What was done is returned unchanged.
//   - [OpAdvanceFence]: do not repeat it with the same fence, because another process
//     may hold that one. Advance to a greater fence.
//   - [OpTransaction]: only your own records can tell. Repeat the body only if every
//     request in it has an identity. Owner is empty.
//   - [OpStatement]: a statement of your own. It was written only if it was a COMMIT, or
//     ran outside of a transaction. Owner is empty.
//
// A read never returns this error: if its answer is lost, the error is retryable. The
// error matches [countersign.ErrUnknownOutcome] and unwraps to the cause.
type UnknownOutcomeError struct {
	Op    string
	Owner string
	Err   error
}

func (e *UnknownOutcomeError) Error() string {
	if e.Owner == "" {
		return fmt.Sprintf("durable: the outcome of %q is unknown: %v", e.Op, e.Err)
	}
	return fmt.Sprintf("durable: owner %q: the outcome of %q is unknown: %v", e.Owner, e.Op, e.Err)
}

// Is reports whether target is the error's kind.
func (e *UnknownOutcomeError) Is(target error) bool { return target == countersign.ErrUnknownOutcome }

// Unwrap returns the cause.
func (e *UnknownOutcomeError) Unwrap() error { return errkind.Without(e.Err) }

// UnsupportedVersionError says that a stored event or snapshot has versions that the host's [Machine] does not support. It is returned
// before the payload is decoded and before anything is written. Deploy newer code. The error matches [countersign.ErrRefused].
type UnsupportedVersionError struct {
	Owner    string
	What     string // as in "event at position 7"
	Version  Version
	Position uint64
}

func (e *UnsupportedVersionError) Error() string {
	return fmt.Sprintf("durable: owner %q: %s has schema version %d and codec version %d, which this host does not support",
		e.Owner, e.What, e.Version.Schema, e.Version.Codec)
}

// Is reports whether target is the error's kind.
func (e *UnsupportedVersionError) Is(target error) bool { return target == countersign.ErrRefused }

func is[E error](err error) bool {
	_, ok := errors.AsType[E](err)
	return ok
}
