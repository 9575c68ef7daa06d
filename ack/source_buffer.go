package ack

import (
	"context"

	"github.com/countersign/countersign/internal/broker/receiving"
)

// A BufferedSource is a [Source] that fetches messages before Receive asks for them, or that sends answers late. A [Gate] and
// [Once] call each of its methods once when they stop, in this order. A later Receive must begin to fetch again.
type BufferedSource interface {
	Source

	// StopFetching is called after the last Receive, while handlers may still run. It returns the deliveries that were fetched
	// and not received. They must be in their order. The caller handles them if that saves a delivery of a
	// [LimitedSource], and otherwise gives them back.
	StopFetching(ctx context.Context) ([]Delivery, error)

	// Flush is called after the last handler. It sends the answers that the broker doesn't have yet. A message that waits in
	// the source for the delay of its Nack, or that has no answer, must be free for other consumers afterwards, at the latest
	// at its Deadline.
	Flush(ctx context.Context) error
}

// Capacity tells [Source].Receive how many deliveries its caller can begin to handle at once, including the one that it asks for.
// That number does not fall until they are received. So a source that fetches no more keeps no message waiting. It is 1 unless
// a [Gate] or [Once] receives from a [BufferedSource].
func Capacity(ctx context.Context) int {
	if ctx == nil {
		return 1
	}
	if capacity := receiving.ConsumerOf(ctx).Capacity; capacity != nil {
		return capacity()
	}
	return 1
}
