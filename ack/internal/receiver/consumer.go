package receiver

import (
	"context"
	"log/slog"
	"time"

	"github.com/countersign/countersign"
)

// A Consumer is a gate or ack.Once.
type Consumer[M, D any] interface {
	// Check returns a final error if a message must stay at its broker, and the loop must end.
	Check(ctx context.Context, m M) error
	// Describe returns what the loop must know of a delivery and its message.
	Describe(d D, m M) Message
	// Handle handles a delivery that is not held.
	Handle(ctx context.Context, d D)
	// NewHandler returns the handler of a delivery that is held.
	NewHandler(d D, m M) Handler
}

// A Message is what the loop knows of an ack.Message.
type Message struct {
	Key          string
	OrderKey     string // empty unless the consumer keeps the order
	Size         int    // of the payload
	ReceiveCount int
	IsLast       bool
	PublishedAt  time.Time
	Deadline     time.Time
	ExpiresAt    time.Time

	AckWait        time.Duration // how long the broker waits for an answer; 0 if the Deadline says that
	IsKeptByBroker bool          // a rejection keeps its body
	NeedsCopy      bool          // its body is wanted, and the broker can lose it

	IsJob bool // of ack.Jobs, which keeps its usual delay in an outage, also behind a wrapper
}

// A Handler is a consumer's side of one delivery that is held. It embeds a [Held], and answers the broker through that. Only ID is
// called concurrently.
type Handler interface {
	held() *Held

	// Try handles the message once.
	Try(ctx context.Context)
	// CountTry raises the message's ReceiveCount, as its next delivery would.
	CountTry()
	// SetDeadline sets the message's Deadline, after the delivery was extended.
	SetDeadline(deadline time.Time)

	// MustStay reports whether the broker must not get the message back after the latest try.
	MustStay(ctx context.Context, isOutage bool) bool
	// IsNextUntried reports whether the next delivery would become a dead letter without a try. The loop then keeps
	// this one until it stops, or until the broker takes it back.
	IsNextUntried() bool
	// Retire stores the message as exhausted, and tells the broker. After an error, the delivery has no answer yet.
	Retire(ctx context.Context, reason string) error
	// StoreCopy stores the provisional letter of a message that has not failed.
	StoreCopy(ctx context.Context) error

	// ID and Subject name the delivery and its message in the log.
	ID() string
	Subject() countersign.Subject
}

// Options are those of a consumer, with their defaults filled in.
type Options struct {
	Concurrency int
	StopTimeout time.Duration
	HoldFor     time.Duration // see ack.Options.MaxExtension
	HoldsAll    bool          // also the deliveries that the broker needs no help with
	Logger      *slog.Logger
	Redact      func(error) string
	SideTask    SideTask // can be nil
}

// A SideTask handles messages that don't come from the source. It must return after receiving has ended. Its handlers get the context
// handling, and it calls them with try, so that they count towards the concurrency.
type SideTask func(receiving, handling context.Context, try func(handle func()))

// Tell calls the broker, and logs a failure. Its timeout then has the same result.
func (o *Options) Tell(ctx context.Context, call func(ctx context.Context) error) {
	if err := CallBroker(ctx, call); err != nil {
		o.Logger.WarnContext(ctx, "ack: the broker could not be told", "error", o.Redact(err))
	}
}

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
