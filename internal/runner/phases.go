package runner

import (
	"context"
	"errors"
	"time"
)

// longestWindUp is the most time that a [Drain] keeps for cutting its tasks off, and for giving their leases back.
const longestWindUp = 4 * time.Second

// Phases are the contexts by which a [Drain] stops. They have the values of the caller's context, and end in the order
// of the fields. The last one ends before the caller's deadline, because the platform may kill the process then.
type Phases struct {
	Claiming context.Context // after its end, no work begins
	Handling context.Context // its end cuts off the running handlers
	Awaiting context.Context // after its end, a handler that still runs is abandoned
	Storing  context.Context // of the requests to the store; the drain returns at its end at the latest

	Patience time.Duration // from the end of Handling to that of Awaiting
	Stopping time.Duration // from the end of Claiming to that of Storing
}

// NewPhases returns the phases of a call. Running work gets stopTimeout, but at most a quarter of the time until the
// deadline of ctx. If ctx is cancelled, the phases begin to end at once. Call release when the drain has returned.
func NewPhases(ctx context.Context, stopTimeout time.Duration) (_ Phases, release func()) {
	grace := min(stopTimeout, LongestCall)
	windUp := longestWindUp
	claiming := ctx
	endClaiming := func() {}
	if deadline, ok := ctx.Deadline(); ok {
		quarter := time.Until(deadline) / 4
		grace = min(grace, quarter)
		windUp = min(windUp, quarter)
		claiming, endClaiming = context.WithDeadline(ctx, deadline.Add(-grace-windUp))
	}
	handling, endHandling := WithGrace(claiming, grace)
	patience := windUp / 3
	awaiting, endAwaiting := WithGrace(handling, patience)
	stopping := grace + windUp - windUp/8
	storing, endStoring := WithGrace(claiming, stopping)
	phases := Phases{
		Claiming: claiming, Handling: handling, Awaiting: awaiting, Storing: storing,
		Patience: patience, Stopping: stopping,
	}
	return phases, func() {
		endStoring()
		endAwaiting()
		endHandling()
		endClaiming()
	}
}

// IsOutOfTime reports whether the deadline, and not a cancellation, has cut off the running handlers.
func (p Phases) IsOutOfTime() bool {
	return p.Handling.Err() != nil && errors.Is(p.Claiming.Err(), context.DeadlineExceeded)
}
