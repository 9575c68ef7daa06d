package receiver

import (
	"context"
	"time"
)

// A Source is an ack.Source whose deliveries have the type D.
type Source[D any] interface {
	Receive(ctx context.Context) (D, error)
}

// A bufferedSource is an ack.BufferedSource.
type bufferedSource[D any] interface {
	StopFetching(ctx context.Context) ([]D, error)
	Flush(ctx context.Context) error
}

// unknownLimit is ack.UnknownLimit.
const unknownLimit = -1

// A limitedSource is an ack.LimitedSource. Any other source is silent: its broker may have a limit or not.
type limitedSource interface{ DeliveryLimit() int }

// deliveryLimit returns the limit of an ack.LimitedSource, and 0 for a silent source.
func deliveryLimit(source any) int {
	if limited, ok := source.(limitedSource); ok {
		return limited.DeliveryLimit()
	}
	return 0
}

// A Delivery is an ack.Delivery whose message has the type M.
type Delivery[M any] interface {
	Message() M
	answers
}

// answers are what a broker can be told about a delivery.
type answers interface {
	Ack(ctx context.Context) (confirmed bool, err error)
	Nack(ctx context.Context, reason string, delay time.Duration) error
	Extend(ctx context.Context) error
	Reject(ctx context.Context, reason string) error
}

// brokerTimeout is how long the broker has for an answer.
const brokerTimeout = 10 * time.Second

// CallBroker calls the broker, also after ctx has ended.
func CallBroker(ctx context.Context, f func(ctx context.Context) error) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), brokerTimeout)
	defer cancel()
	return f(ctx)
}
