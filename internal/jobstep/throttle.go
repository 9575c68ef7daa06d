package jobstep

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/countersign/countersign/internal/runner"
)

// A Throttle is the part of an error of occurrence.Limit.Throttled that says what to pause. It is an error of its own, so that it is
// also found inside an occurrence.NotYet.
type Throttle struct {
	Limit  string // empty if the limit was nil
	Delay  time.Duration
	Reason error // can be nil

	IsPerKey bool // the limit counts each key separately, so the throttle concerns only one customer
}

// StillThrottled follows the step's name in the error of a flow that counts as failing only because of a long throttle.
const StillThrottled = " is still throttled: "

func (t *Throttle) Error() string {
	if t.Reason == nil {
		return fmt.Sprintf("the limit %.80q is throttled", t.Limit)
	}
	return fmt.Sprintf("the limit %.80q is throttled: %v", t.Limit, t.Reason)
}

func (t *Throttle) Unwrap() error { return t.Reason }

// AsRefusal returns the throttle as the error of a call. A request that the other side has turned away has had no effect. But one that
// has timed out was not turned away, so it stays in doubt.
func (t *Throttle) AsRefusal() error {
	if IsTimeout(t.Reason) {
		return t
	}
	return runner.NotDone(t)
}

// ThrottleOf returns the first throttle in an error, or nil.
func ThrottleOf(err error) *Throttle {
	t, _ := errors.AsType[*Throttle](err)
	return t
}

// IsTimeout reports whether err says that somebody has stopped waiting for an answer.
func IsTimeout(err error) bool {
	var timeout interface{ Timeout() bool }
	return errors.Is(err, context.Canceled) || (errors.As(err, &timeout) && timeout.Timeout())
}
