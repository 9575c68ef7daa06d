// Package errkind lets an error have its own kind, whatever it wraps.
package errkind

import (
	"errors"

	"github.com/countersign/countersign"
)

// Without returns an error with the text of err, in which [errors.Is] and [errors.As] find everything that they find in
// err, but none of the four kinds. It is for Unwrap methods.
func Without(err error) error {
	if countersign.KindOf(err) == nil && !errors.Is(err, countersign.ErrMalformed) {
		return err
	}
	return &withoutKind{err}
}

type withoutKind struct{ err error }

func (e *withoutKind) Error() string { return e.err.Error() }

func (e *withoutKind) Is(target error) bool {
	switch target {
	case countersign.ErrRefused, countersign.ErrConflict, countersign.ErrRetryable, countersign.ErrUnknownOutcome,
		countersign.ErrMalformed:
		return false
	}
	return errors.Is(e.err, target)
}

func (e *withoutKind) As(target any) bool { return errors.As(e.err, target) }
