package facade

import (
	"context"

	"github.com/countersign/countersign/internal/port/flowstore"
	"github.com/countersign/countersign/occurrence"
)

type (
	// FlowRequests are what anybody can ask of a flow from outside.
	FlowRequests = flowstore.Requests
	// A FlowRef names a flow.
	FlowRef = flowstore.Ref
	// A FlowSignal is the request that sends a signal.
	FlowSignal = flowstore.Send
	// A FlowCancel is the request that cancels a flow.
	FlowCancel = flowstore.Cancel
	// A FlowStatus is the value that a flow's handler has set last.
	FlowStatus = flowstore.Status
	// A FlowEnd is how a flow has ended.
	FlowEnd = flowstore.End
	// A FlowState is the state of a [FlowEnd].
	FlowState = flowstore.State
	// A FlowFailure is the error of a flow that has not completed.
	FlowFailure = flowstore.Failure
	// A FlowRefusedError refuses one of the [FlowRequests]. Package flow turns it into a public error.
	FlowRefusedError = flowstore.RefusedError
	// A FlowProblem is the reason of a [FlowRefusedError].
	FlowProblem = flowstore.Problem
)

// FlowCompleted is the only state of an end that has no failure.
const FlowCompleted = flowstore.Completed

// The problems that [FlowRequests] can have.
const (
	FlowUnknown  = flowstore.Unknown
	FlowTooLate  = flowstore.TooLate
	FlowNoResult = flowstore.NoResult
)

// ReachFlow returns what carries out the requests about a flow. A wrapper sees a call of ReadOccurrence for its job, and can refuse that.
func ReachFlow(ctx context.Context, db occurrence.Queue, flow FlowRef) (FlowRequests, error) {
	requests, _, err := flowstore.ReachRequests(ctx, db, flow)
	return requests, err
}

// OfferFlows returns the error for a call of which [IsForFlow] is true. Package flow then makes its request with requests. What
// needs more than those fails with err.
func OfferFlows(requests FlowRequests, err error) error {
	return &flowstore.RemoteError{Requests: requests, Err: err}
}

// PendingFlow is the text for a wait that has ended before its flow.
func PendingFlow(flow FlowRef) string { return flowstore.WaitFor(flow).Pending }
