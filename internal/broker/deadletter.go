package broker

import (
	"context"
	"errors"
	"iter"
	"log/slog"
	"slices"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/port"
)

// CheckDeadLetter checks the options of a source whose client can't publish, so that it needs a publisher beside the destination.
func CheckDeadLetter(module, destination string, hasPublisher bool) error {
	switch {
	case destination != "" && !hasPublisher:
		return &countersign.MalformedError{Field: module + ".SourceOptions.DeadLetterPublisher", Reason: "is nil, and DeadLetter is set: set it to the client that publishes the dead letters, or leave both out"}
	case destination == "" && hasPublisher:
		return &countersign.MalformedError{Field: module + ".SourceOptions.DeadLetter", Reason: "is empty, and DeadLetterPublisher is set: set it to the destination of the dead letters, or leave both out"}
	}
	return nil
}

// HasStore reports whether a source is called by [ack.Once] or a gate. They keep the body of a rejected message in their store if the
// source has no place for it.
func HasStore(ctx context.Context) bool { return port.MarksOf(ctx).KeepsLetters }

// Keeper returns who keeps the rejected messages of a source.
func Keeper(hasDestination, dropRejected bool) ack.Keeper {
	switch {
	case hasDestination:
		return ack.KeptByBroker
	case dropRejected:
		return ack.KeptByNobody
	}
	return ack.KeptByStore
}

// KeepInStore is for a Reject whose dead-letter destination has refused this message, for example as too large. Another
// try would only block its key, so the consumer keeps the body in its store. If the result is nil, the source goes on
// as if it had made the copy. If the caller of Reject has no store, the result is refusal. ctx must come from Reject.
//
// Don't call it for a destination that is missing, away or forbidden. That concerns all messages, and an operator can
// repair it.
func KeepInStore(ctx context.Context, refusal error) error {
	keep := port.MarksOf(ctx).KeepLetter
	if keep == nil {
		return refusal
	}
	if err := keep(ctx, refusal); err != nil {
		return errors.Join(refusal, countersign.WithoutKind(err))
	}
	return nil
}

// WarnOfDrop is for sources that were released without a dead-letter destination, and so can't demand one. It does nothing if the
// source [HasStore].
func WarnOfDrop(ctx context.Context, module string) {
	if !HasStore(ctx) {
		slog.WarnContext(ctx, module+": a rejected message was not copied, so the broker may delete it: set SourceOptions.DeadLetter, or DropRejected")
	}
}

// EnvelopeHeaders returns headers for an [ack.Envelope] or an [ack.Message], sorted by name so that each delivery has the same.
func EnvelopeHeaders(headers iter.Seq2[string, string]) []ack.Header {
	var all []ack.Header
	for name, value := range headers {
		all = append(all, ack.Header{Name: name, Value: []byte(value)})
	}
	slices.SortStableFunc(all, func(a, b ack.Header) int { return strings.Compare(a.Name, b.Name) })
	return all
}
