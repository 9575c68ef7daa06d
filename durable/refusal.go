package durable

import (
	"errors"
	"fmt"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/errkind"
)

// ErrUnchanged is wrapped by the [*RefusalError] for an empty [Decision]: the command changes nothing. It matches
// [countersign.ErrRefused].
//
// Nothing is stored, so the result is not AckSafe: after other commands, a redelivery is decided again and can have an effect. Treat
// it as success where something else remembers the message, as inside once.Do or an idempotent HTTP handler. Elsewhere, reject the
// message like any other refusal, or let Decide return an event that says that nothing has changed.
//
// In a transaction, the owner stays locked until the transaction ends, so later commands and your own rows can rely on
// the state that Decide has seen. An owner that does not exist yet is not locked.
var ErrUnchanged error = unchangedError{}

type unchangedError struct{}

func (unchangedError) Error() string        { return "the command changes nothing" }
func (unchangedError) Is(target error) bool { return target == countersign.ErrRefused }

// RefusalError says that the machine's Decide refused the command. Nothing was written,
// and the inbox id is not recorded. It matches [countersign.ErrRefused] and unwraps to
// the machine's own error, or to [ErrUnchanged].
type RefusalError struct {
	Owner   string
	InboxID string
	Err     error
}

func (e *RefusalError) Error() string {
	return fmt.Sprintf("durable: owner %q: inbox id %q is refused: %v", e.Owner, e.InboxID, e.Err)
}

// Is reports whether target is the error's kind.
func (e *RefusalError) Is(target error) bool { return target == countersign.ErrRefused }

// Unwrap returns the machine's error.
func (e *RefusalError) Unwrap() error { return errkind.Without(e.Err) }

// NotYet marks an error of [Machine].Decide: the command came too early, for example a
// payment before its order. [Host.Handle] then returns a [*NotYetError] and not a
// refusal. NotYet(nil) is nil.
func NotYet(err error) error {
	if err == nil {
		return nil
	}
	return &notYet{err}
}

type notYet struct{ err error }

func (e *notYet) Error() string { return fmt.Sprint(e.err) }
func (e *notYet) Unwrap() error { return e.err }

// NotYetError says that the machine's Decide returned a [NotYet] error: the command
// came too early. Nothing was written, and the inbox id is not recorded. Deliver the
// message again later. It matches [countersign.ErrRetryable] and unwraps to the
// machine's own error.
type NotYetError struct {
	Owner   string
	InboxID string
	Err     error
}

func (e *NotYetError) Error() string {
	return fmt.Sprintf("durable: owner %q: inbox id %q came too early: %v", e.Owner, e.InboxID, e.Err)
}

// Is reports whether target is the error's kind.
func (e *NotYetError) Is(target error) bool { return target == countersign.ErrRetryable }

// Unwrap returns the machine's error.
func (e *NotYetError) Unwrap() error { return errkind.Without(e.Err) }

// decideError returns the error of Handle if Decide returned err.
func decideError(owner, inboxID string, err error) error {
	if is[*notYet](err) {
		return &NotYetError{Owner: owner, InboxID: inboxID, Err: err}
	}
	return &RefusalError{Owner: owner, InboxID: inboxID, Err: err}
}

// RefusesDelivery reports whether an error of [Host.Handle] means that this message can
// never succeed. Then you can reject it for good. That is so if the machine refused it,
// if its inbox id was used before with another fingerprint, if the owner is closed, or if the
// message is older than the inbox records that are kept.
//
// After all other errors, the message must be delivered again. Such errors are about
// the process (a stale fence, a closed store, versions that this release does not
// support), about the program (a malformed decision, or an [Inbox] without a time after old
// records were deleted), or say that the message came too early ([*NotYetError]).
func RefusesDelivery(err error) bool {
	if is[*NotYetError](err) {
		return false // even if the machine's error wraps a RefusalError
	}
	if is[*RefusalError](err) || is[*ClosedError](err) {
		return true
	}
	if gap, ok := errors.AsType[*countersign.RetentionGapError](err); ok {
		return !gap.PublishedAt.IsZero()
	}
	conflict, ok := errors.AsType[*IdentityConflictError](err)
	return ok && conflict.Kind == InboxIdentity
}
