package relay

import (
	"context"
	"fmt"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/errkind"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/internal/telemetry"
)

// A Publisher brings an effect to the outside world. It can get the same one again, with the same
// [Publication].ID: send that id along, so that the receiver can recognise it. Publish returns
//
//   - nil if the effect was published: its receipt says applied;
//   - [Rejected] if the receiver has refused it for good: its receipt says rejected;
//   - [Never] if another attempt can't help: the effect is parked at once;
//   - any other error if it may work later. A panic is one of them. The effect is tried again without a limit,
//     unless it is an owner's and you have set [Options].AttemptLimit.
//
// ctx ends after [Options].Timeout, when the relay stops, and when its lease is lost. Publish is called
// concurrently for different keys: see [Publication.Key]. If it doesn't return soon after ctx has ended, the effect is tried again:
// if the first call publishes it after all, receivers see that repetition late.
type Publisher interface {
	Publish(ctx context.Context, p Publication) error
}

// A PublisherFunc is a function that is a [Publisher].
type PublisherFunc func(ctx context.Context, p Publication) error

// Publish calls the function.
func (f PublisherFunc) Publish(ctx context.Context, p Publication) error { return f(ctx, p) }

type rejected struct{ err error }

func (e *rejected) Error() string { return fmt.Sprint(e.err) }

func (e *rejected) Unwrap() error { return e.err }

// Rejected returns an error with which a [Publisher] says that the receiver has refused the effect for good.
// The reason is logged, and stored for [EffectStatus].Error. Rejected(nil) is nil.
func Rejected(reason error) error {
	if reason == nil {
		return nil
	}
	return &rejected{reason}
}

// Never returns an error with which a [Publisher] parks an effect at once, because another attempt can't help.
// Never(nil) is nil.
func Never(err error) error { return runner.Never(err) }

// LeaseExpiredError is the [context.Cause] in a publisher if the relay could not renew its lease in time. Return from Publish. The error
// matches [countersign.ErrRetryable].
type LeaseExpiredError struct {
	Owner string
	Err   error // of the last attempt to renew the lease, or nil
}

func (e *LeaseExpiredError) Error() string {
	return fmt.Sprintf("relay: the lease on the effects of owner %.80q was not renewed in time: %v", e.Owner, e.Err)
}

// Is reports whether target is the error's kind.
func (e *LeaseExpiredError) Is(target error) bool { return target == countersign.ErrRetryable }

// Unwrap returns the error of the renewal.
func (e *LeaseExpiredError) Unwrap() error { return errkind.Without(e.Err) }

// An Origin says what has sent an outbox message, and for which tenant. It is stored with the message, and is no part of its
// identity: a message that is sent again keeps its first origin.
type Origin struct {
	// Cause is [countersign.CauseOf] the sender's context: the message, job, delivery, partition or effect that was being handled.
	// It is empty if there was none.
	Cause countersign.Subject

	// Tenant is the name of a namespace: the one that the sender has named, or else that of the job or observer that has sent the
	// message. It is empty if there was none.
	Tenant string

	// IsKnown is false for a message that was stored by a release which kept no origins.
	IsKnown bool
}

type telemetryKey struct{}

// withTelemetry lets [TraceHeaders] find the telemetry of a store.
func withTelemetry(ctx context.Context, s Store) context.Context {
	return context.WithValue(ctx, telemetryKey{}, telemetry.Of(s))
}

// TraceHeaders returns the headers of W3C Trace Context that a [Publisher] sends with an effect, so that the receiver
// continues the trace. ctx is the context of Publish. The library's publishers call it themselves.
//
// The headers name the span of ctx. If the relay's store has no [countersign.Telemetry], they name the span of the
// commit. Each is either well-formed or empty: leave out an empty one.
func TraceHeaders(ctx context.Context, p Publication) (traceparent, tracestate string) {
	var h telemetry.Headers
	if ctx != nil {
		t, _ := ctx.Value(telemetryKey{}).(countersign.Telemetry)
		h = telemetry.Current(ctx, t)
	}
	if h.Parent == "" {
		h = telemetry.Stored(p.Trace)
	}
	return h.Parent, h.State
}
