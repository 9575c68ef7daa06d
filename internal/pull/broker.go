// Package pull is an [ack.Source] for brokers that answer a request with a batch of messages, and lease each of them for
// a time: SQS and Pub/Sub. Their modules supply the requests.
package pull

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/countersign/countersign/ack"
)

// A Broker has the requests and limits of one queue. Its functions are called concurrently.
type Broker struct {
	// Fetch waits for at most size messages, and may return none. The messages of a group are in their order. The broker
	// must not deliver later ones of that group while these are leased.
	Fetch func(ctx context.Context, size int) (Batch, error)
	// Acknowledge returns one error, or nil, for each handle.
	Acknowledge func(ctx context.Context, handles []string) []error
	// SetLease makes the leases end so many seconds from now. It returns one error, or nil, for each handle.
	// It gets no more handles than a fetch has returned.
	SetLease func(ctx context.Context, handles []string, seconds int32) []error

	// DecodeLetter is that of [ack.ReplaySource].
	DecodeLetter func(e ack.Envelope) (ack.Message, error)

	// ErrorCode returns the broker's code for the error of a request, such as "AccessDenied", or "". It can be nil.
	ErrorCode func(err error) string

	// FetchSize and DeliveryLimit depend on the queue's settings, but must not ask the broker. A broker counts a delivery for each
	// message of a batch, also for those that go back untried with the first of their group. So with groups and a limit, the size must be 1.
	FetchSize     func() int // the largest size for Fetch
	DeliveryLimit func() int // see [ack.LimitedSource]

	Confirms        bool          // an acknowledgment that succeeds within the lease is confirmed
	AcknowledgeSize int           // the most handles for Acknowledge
	MaxLease        time.Duration // the most for SetLease
	MaxTotalLease   time.Duration // the most that a delivery can last, counted from its fetch; 0 is no limit
	StopGrace       time.Duration // how long StopFetching waits for a fetch before it cancels it
}

// explain gives the error of a request a text for the log. Consumers log only the type of a client's error,
// because its text can quote a message or a secret. A code can't.
func (b *Broker) explain(failure string, err error) error {
	if err == nil {
		return nil
	}
	if b.ErrorCode != nil {
		if code := b.ErrorCode(err); code != "" {
			failure += " (" + code + ")"
		}
	}
	if errors.Is(err, context.DeadlineExceeded) {
		failure += " in time"
	}
	return fmt.Errorf("%w: %w", ack.Safe(errors.New(failure)), err)
}

// A Batch is the result of a fetch.
type Batch struct {
	Messages []Message
	Lease    time.Duration // of each message, and of each extension
}

// A Message is a message as the broker has delivered it.
type Message struct {
	ack.Message        // without the Deadline
	Handle      string // names the delivery in requests
	Group       string // messages of a group are handled one after another; empty for none

	// DeadLetter copies the message to the destination of its queue's dead-letter policy. It is nil if there is none.
	DeadLetter func(ctx context.Context, key, reason string) error
	// Envelope returns the message for a dead letter in the store. If it is nil, that has only the payload.
	Envelope func() ack.Envelope

	// MayLeaveEarly says that the broker's policy can take the message before its count of deliveries has reached the
	// limit.
	MayLeaveEarly bool
	// IsUnconfirmed says that the queue has stopped confirming acknowledgments, although the Broker has Confirms.
	IsUnconfirmed bool
}

// Transient marks the error of one handle, so that the request is repeated for that handle.
func Transient(err error) error { return &transientError{err} }

type transientError struct{ error }

func (e *transientError) Unwrap() error { return e.error }

func isTransient(err error) bool {
	_, found := errors.AsType[*transientError](err)
	return found
}
