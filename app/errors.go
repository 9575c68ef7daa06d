package app

import (
	"fmt"
	"time"

	"github.com/countersign/countersign"
)

// OverrunError says that a function of [Service.Add] or an HTTP handler was still running when [Service.Run] returned. Nothing is lost:
// what it has not committed is delivered or requested again. Return when the context ends, or raise
// [Options].StopTimeout. [Service.RunDue] returns it for a part that is still waiting for the store or the broker. The
// error matches [countersign.ErrRetryable].
type OverrunError struct {
	Part   string        // in words
	Waited time.Duration // since it was told to stop
}

func (e *OverrunError) Error() string {
	return fmt.Sprintf("app: %s was still running %v after the stop: a likely cause is a database that does not answer; "+
		"otherwise let it return when its context ends, or raise Options.StopTimeout", e.Part, e.Waited)
}

// Is reports whether target is the error's kind.
func (e *OverrunError) Is(target error) bool { return target == countersign.ErrRetryable }
