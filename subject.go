package countersign

import (
	"context"
	"net/url"
	"strings"
)

// A Subject names a record for operators, as in "job/8f0c…" or "effect/order-42/ship". The command countersign prints and accepts
// these names.
type Subject string

// The kinds of subjects. The comment of each lists the names that follow the kind in a [Subject].
const (
	MessageSubject   = "message"   // a message of once.Do: the handler and the message's id
	OwnerSubject     = "owner"     // the owner's id
	EffectSubject    = "effect"    // the owner and the effect's id
	JobSubject       = "job"       // the job's id
	TriggerSubject   = "trigger"   // the event store, the namespace or "" for the application's queue, and the trigger
	DeliverySubject  = "delivery"  // a delivery of package ack: the key of its record
	PartitionSubject = "partition" // the event store, namespace and sequence, the observer, and the source
	ScheduleSubject  = "schedule"  // the event store and the namespace as for a trigger, and the schedule's id
)

// NewSubject joins a kind and its names into a subject. Each name is escaped like a segment of a URL path.
func NewSubject(kind string, names ...string) Subject {
	var b strings.Builder
	b.WriteString(kind)
	for _, name := range names {
		b.WriteByte('/')
		b.WriteString(url.PathEscape(name))
	}
	return Subject(b.String())
}

// Parse returns the kind and the names of a subject. If s is not a subject, the error is a [*MalformedError].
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

// WithCause returns a context for handling a message, a job or a delivery. Jobs that are recorded with it, and outbox messages that
// are sent with it, store this subject as their cause, so that operators see why they exist. The library calls it for your handlers
// and observers.
func WithCause(ctx context.Context, cause Subject) context.Context {
	return context.WithValue(ctx, causeKey{}, cause)
}

// CauseOf returns the cause that [WithCause] has set in ctx, or "".
func CauseOf(ctx context.Context) Subject {
	cause, _ := ctx.Value(causeKey{}).(Subject)
	return cause
}
