package countersign

import (
	"context"
	"net/url"
	"strings"
)

// A Subject is the name by which operators refer to a stored record, such as "job/8f0c…" for a job or
// "effect/order-42/ship" for an outbox message. The countersign CLI prints and accepts these names.
type Subject string

// The kinds of records that a [Subject] can name. A Subject is the kind followed by the names that identify the record,
// separated by slashes. Each constant's comment lists those names, in order.
const (
	// MessageSubject begins the name of an incoming message that once.Do has handled: "message/HANDLER/ID".
	MessageSubject = "message"
	// OwnerSubject begins the name of an owner: "owner/ID". An owner is an object with its own stored state, such as an
	// order.
	OwnerSubject = "owner"
	// EffectSubject begins the name of an outbox message: "effect/OWNER/ID". OWNER is the id of the object that has
	// sent the message, such as an order.
	EffectSubject = "effect"
	// JobSubject begins the name by which operators refer to a job: "job/ID".
	JobSubject = "job"
	// TriggerSubject begins the name of a job kind in one queue: "trigger/EVENTSTORE/NAMESPACE/KIND". The event store
	// and the namespace identify the queue. NAMESPACE is empty for the application-wide queue.
	TriggerSubject = "trigger"
	// DeliverySubject begins the name of a broker message that a consumer of package ack has received: "delivery/KEY".
	// KEY is the key under which the consumer tracks the message.
	DeliverySubject = "delivery"
	// PartitionSubject begins the name of an event partition:
	// "partition/EVENTSTORE/NAMESPACE/SEQUENCE/OBSERVER/SOURCE". A partition is one consumer's stream of the events
	// about one object, such as an order. SEQUENCE is the event log, OBSERVER is the consumer, and SOURCE is the
	// object.
	PartitionSubject = "partition"
	// ScheduleSubject begins the name of a job schedule: "schedule/EVENTSTORE/NAMESPACE/ID". The event store and the
	// namespace identify the schedule's queue. NAMESPACE is empty for the application-wide queue.
	ScheduleSubject = "schedule"
)

// NewSubject returns the name by which operators refer to a record, such as "job/ID". It joins the record's kind and
// its identifying names with slashes, and escapes each name like a segment of a URL path.
func NewSubject(kind string, names ...string) Subject {
	var b strings.Builder
	b.WriteString(kind)
	for _, name := range names {
		b.WriteByte('/')
		b.WriteString(url.PathEscape(name))
	}
	return Subject(b.String())
}

// Parse splits a record name such as "job/ID" into the record's kind and its unescaped identifying names. If s does not
// have that form, the error is a [*MalformedError].
func (s Subject) Parse() (kind string, names []string, err error) {
	parts := strings.Split(string(s), "/")
	counts := map[string]int{MessageSubject: 2, OwnerSubject: 1, EffectSubject: 2, JobSubject: 1, TriggerSubject: 3, DeliverySubject: 1, PartitionSubject: 5, ScheduleSubject: 3}
	if counts[parts[0]] != len(parts)-1 || len(parts) == 1 {
		return "", nil, &MalformedError{Field: "subject", Reason: "is not a kind with its names, as in job/ID, effect/OWNER/ID or message/HANDLER/ID"}
	}
	for _, part := range parts[1:] {
		name, err := url.PathUnescape(part)
		if err != nil {
			return "", nil, &MalformedError{Field: "subject", Reason: "has a name that is not escaped like a part of a URL"}
		}
		names = append(names, name)
	}
	return parts[0], names, nil
}

type causeKey struct{}

// WithCause returns a context for handling the message, job or delivery that cause names. Jobs that are enqueued with
// this context, and outbox messages that are sent with it, store that name as their cause, so that operators see why
// they exist. The library calls WithCause for your handlers and event observers.
func WithCause(ctx context.Context, cause Subject) context.Context {
	return context.WithValue(ctx, causeKey{}, cause)
}

// CauseOf returns the name of the message, job or delivery that is being handled with ctx, as [WithCause] has set it,
// or "".
func CauseOf(ctx context.Context) Subject {
	cause, _ := ctx.Value(causeKey{}).(Subject)
	return cause
}
