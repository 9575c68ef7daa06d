package runner

import (
	"errors"
	"fmt"
)

type notDone struct{ err error }

func (e *notDone) Error() string { return fmt.Sprint(e.err) }
func (e *notDone) Unwrap() error { return e.err }

// NotDone marks an error after which a call to another system has certainly had no effect. NotDone(nil) is nil.
func NotDone(err error) error {
	if err == nil {
		return nil
	}
	return &notDone{err}
}

// IsNotDone reports whether an error was marked by [NotDone].
func IsNotDone(err error) bool {
	_, marked := errors.AsType[*notDone](err)
	return marked
}

// WithoutNotDone returns the error that [NotDone] has marked, or err itself.
func WithoutNotDone(err error) error {
	if marked, ok := err.(*notDone); ok { //nolint:errorlint // the mark itself
		return marked.err
	}
	return err
}
