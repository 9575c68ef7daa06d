package countersign

import (
	"context"
	"errors"
	"fmt"

	"github.com/countersign/countersign/internal/errtext"
)

// The four kinds of error. Each error of this module that a caller can act on
// matches exactly one of them with [errors.Is]. The kind tells you what to do.
var (
	// ErrRefused means that nothing was written, and that the same request would be
	// refused again, on any healthy store. Examples are malformed input, an identity
	// conflict and a stale fence. The state of a database, of a network or of a handle
	// refuses nothing: those errors are retryable.
	//
	// Don't reject a delivery for good because of this error alone: a stale fence or an
	// older release refuse valid deliveries too.
	ErrRefused = errtext.New("countersign: refused")

	// ErrConflict means that nothing was written, because another writer was faster.
	// Load the current state, decide again and retry.
	ErrConflict = errtext.New("countersign: conflict")

	// ErrRetryable means that nothing was written, and that you can repeat the same
	// request later. For example, the store was busy or full, or the context ended
	// before the store took the request. Some need an operator, as a missing permission.
	ErrRetryable = errtext.New("countersign: retryable")

	// ErrUnknownOutcome means that the request may or may not have been committed. If
	// the request has an identity, repeat it unchanged: the result tells what happened.
	// For other requests, the error's own documentation says how to find out.
	ErrUnknownOutcome = errtext.New("countersign: unknown outcome")
)

// KindOf returns the one of the four kinds that err matches, or nil.
func KindOf(err error) error {
	for _, kind := range []error{ErrRefused, ErrConflict, ErrRetryable, ErrUnknownOutcome} {
		if errors.Is(err, kind) {
			return kind
		}
	}
	return nil
}

// ErrClosed says that a store was closed, or never opened. Nothing was written. It matches
// [ErrRetryable]: on an open store the request can succeed. Runners end when they get it.
var ErrClosed error = closed{}

type closed struct{}

func (closed) Error() string {
	return "countersign: the store is closed; get it from Open, and call Close only after everything that uses it has returned"
}

func (closed) Is(target error) bool { return target == ErrRetryable }

// ErrMalformed is matched by [*MalformedError] and [*LimitError]. Every store refuses
// such input, whatever it contains. Both errors also match [ErrRefused].
var ErrMalformed = errtext.New("countersign: malformed")

// MalformedError says that a value breaks a rule of the contract. It is returned before
// anything is read or written. It matches [ErrMalformed] and [ErrRefused]. For the usual
// mistakes, its text also says what to do.
type MalformedError struct {
	Field  string // what is malformed, as in "inbox id"
	Reason string // why, as in "is empty"
}

func (e *MalformedError) Error() string {
	problem := e.Field + " " + e.Reason
	return "countersign: " + problem + errtext.RemedyFor(problem)
}

// Is reports whether target is the error's kind.
func (e *MalformedError) Is(target error) bool {
	return target == ErrMalformed || target == ErrRefused
}

// LimitError says that a value is larger than the contract allows. All backends have the same limits. It is returned before anything is
// read or written. Store large data elsewhere and pass its id, hash a long id, or split the batch. The error matches [ErrMalformed] and
// [ErrRefused].
type LimitError struct {
	Field  string // what is too large, as in "payload"
	Unit   string // "bytes" or "items"
	Limit  int64
	Actual int64
}

func (e *LimitError) Error() string {
	problem := fmt.Sprintf("%s has %d %s, the limit is %d", e.Field, e.Actual, e.Unit, e.Limit)
	return "countersign: " + problem + errtext.RemedyFor(problem)
}

// Is reports whether target is the error's kind.
func (e *LimitError) Is(target error) bool {
	return target == ErrMalformed || target == ErrRefused
}

// ContextError returns an error for a context that has ended, or nil if it has not. The
// error matches the context's own error ([context.Canceled] or
// [context.DeadlineExceeded]) and its cause, see [context.Cause].
func ContextError(ctx context.Context) error {
	err, cause := ctx.Err(), context.Cause(ctx)
	if err == nil || cause == err { //nolint:errorlint // the context's error itself, not what wraps it
		return err
	}
	return &contextError{err: err, cause: cause}
}

// contextError unwraps only to the context's error. The cause can be an error of this
// module about another request, for example one that errgroup cancelled the context
// with. So the error never matches the kind of its cause.
type contextError struct{ err, cause error }

func (e *contextError) Error() string { return fmt.Sprintf("%v: %v", e.err, e.cause) }

func (e *contextError) Unwrap() error { return e.err }

func (e *contextError) Is(target error) bool {
	switch target {
	case ErrRefused, ErrConflict, ErrRetryable, ErrUnknownOutcome, ErrMalformed:
		return false
	}
	return errors.Is(e.cause, target)
}
