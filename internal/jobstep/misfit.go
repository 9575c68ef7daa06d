package jobstep

import "errors"

// A MisfitError says that today's code can't read a stored value. A worker holds the job until a deployment has fixed that.
type MisfitError struct{ Err error }

func (e *MisfitError) Error() string { return e.Err.Error() }

// Unwrap returns the cause.
func (e *MisfitError) Unwrap() error { return e.Err }

// IsMisfit reports whether err is or wraps a [*MisfitError].
func IsMisfit(err error) bool {
	_, is := errors.AsType[*MisfitError](err)
	return is
}
