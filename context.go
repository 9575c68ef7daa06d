package countersign

import (
	"context"
	"errors"
	"fmt"
)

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
