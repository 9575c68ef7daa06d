package durable

import (
	"fmt"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/errkind"
)

// longestTurn is how long a call waits for others for the same owner.
const longestTurn = time.Minute

// TurnError says that the call has waited for another call for the same owner, until the
// caller's context ended or for a minute. Nothing was read or written. It matches
// [countersign.ErrRetryable] and unwraps to the context's error.
type TurnError struct {
	Owner string
	Err   error
}

func (e *TurnError) Error() string {
	return fmt.Sprintf("durable: owner %q: gave up waiting for another call: %v", e.Owner, e.Err)
}

// Is reports whether target is the error's kind.
func (e *TurnError) Is(target error) bool { return target == countersign.ErrRetryable }

// Unwrap returns the context's error.
func (e *TurnError) Unwrap() error { return errkind.Without(e.Err) }
