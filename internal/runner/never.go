package runner

import (
	"errors"
	"fmt"
)

type never struct{ err error }

func (e *never) Error() string { return fmt.Sprint(e.err) } // also of a nil pointer
func (e *never) Unwrap() error { return e.err }

// Never marks an error after which another attempt can't help. Never(nil) is nil.
func Never(err error) error {
	if err == nil {
		return nil
	}
	return &never{err}
}

// IsNever reports whether an error was marked by [Never].
func IsNever(err error) bool {
	_, marked := errors.AsType[*never](err)
	return marked
}

// Unmarked returns the error that [Never] has marked, or err itself.
func Unmarked(err error) error {
	if marked, ok := err.(*never); ok { //nolint:errorlint // the mark itself
		return marked.err
	}
	return err
}

// ErrRefusal matches the errors that once.Refuse has marked.
var ErrRefusal = errors.New("the handler has refused the message for good")
