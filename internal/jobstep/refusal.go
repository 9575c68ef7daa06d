package jobstep

import (
	"errors"

	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/once"
)

// IsHopeless reports whether the error of a job's handler or step says that another attempt can't help. That is the mark of Never or of
// [once.Refuse], or the refusal that a [once.Do] in the handler has stored, and would return in each attempt.
func IsHopeless(err error) bool {
	_, isStoredRefusal := errors.AsType[*once.RefusedError](err)
	return isStoredRefusal || runner.IsNever(err) || errors.Is(err, runner.ErrRefusal)
}
