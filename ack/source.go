package ack

import (
	"context"
	"time"

	"github.com/countersign/countersign/internal/broker/receiving"
)

// A Source delivers the messages of a broker. Package brokertest tests yours.
type Source interface {
	// Receive waits for the next delivery, or until ctx ends. It is never called concurrently. If no more messages can come, it
	// returns an error that matches [countersign.ErrClosed] or [countersign.ErrRefused], which ends the gate. After any other error it
	// is called again.
	Receive(ctx context.Context) (Delivery, error)

	// Confirms reports whether the broker confirms acknowledgments.
	Confirms() bool
}

// A Delivery is one delivery of a message. Only a [Gate] or [Once] calls its methods, and one of Ack, Nack and Reject at
// most once.
type Delivery interface {
	Message() Message

	// Ack tells the broker that the message has done its work. It reports whether the broker has confirmed that.
	Ack(ctx context.Context) (confirmed bool, err error)
	// Nack gives the message back. It should come again after the delay.
	Nack(ctx context.Context, reason string, delay time.Duration) error
	// Extend asks the broker to wait longer before it gives the message to somebody else, by as much as it waits for a new
	// delivery. A gate calls it when the handler reports progress, also while another method runs. If the message has a Deadline,
	// Once calls it while the handler runs, and so does a gate if the message is limited, expires or is ordered. Both call it
	// while a message waits in their process. An error that matches [countersign.ErrRefused] says that the broker has taken it back.
	Extend(ctx context.Context) error
	// Reject says that the message must not come again. Its refusal is stored by then, and so is its body if the
	// message is [KeptByStore].
	Reject(ctx context.Context, reason string) error
}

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

// A LimitedSource is a [Source] whose broker can stop delivering a message that nobody has acknowledged.
// It sets [Message].LastDelivery if it can tell.
//
// A broker also counts the deliveries that fail because the database is away. So a [Gate] and [Once] hold those: they extend
// them and try again. If the limit is known, they give a delivery back after [Options].MaxExtension. The next
// delivery follows within ten seconds, and the rest of the usual delay is added to the time for which they hold it.
// They receive no more messages while all places are taken by such deliveries. When they stop, they handle what the
// source has fetched instead of giving it back.
//
// The broker of any other source may have a limit too. During an outage, its deliveries therefore keep the usual,
// growing delay between them. The consumer spends that delay extending the delivery, and tries again every ten seconds.
// If Extend fails or the consumer stops, the message waits at the broker for the rest of the delay. A LimitedSource
// with the limit 0 gets its deliveries back at once instead, each with a delay of at most ten seconds.
//
// Giving a last delivery back would lose the message. So they hold it without a limit, and
// handle it again after the usual delay, with a higher ReceiveCount. If they stop first, they list it as
// [Exhausted]. Nothing helps if the process dies meanwhile, so they log a warning when they start.
type LimitedSource interface {
	Source

	// DeliveryLimit returns how often a message is delivered at most, 0 if there is no limit, or [UnknownLimit]. It is
	// called for each delivery, so it must not ask the broker.
	DeliveryLimit() int
}

// UnknownLimit is the DeliveryLimit of a [LimitedSource] that can't find out whether its broker has a limit.
const UnknownLimit = -1
