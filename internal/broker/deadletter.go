package broker

import (
	"context"
	"errors"
	"iter"
	"slices"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/broker/receiving"
	"github.com/countersign/countersign/internal/errkind"
)

// HasStore reports whether a source is called by [ack.Once] or a gate. They keep the body of a rejected message in their store if the
// source has no place for it.
func HasStore(ctx context.Context) bool { return receiving.ConsumerOf(ctx).KeepsLetters }

// Keeper returns who keeps the rejected messages of a source. hasPolicy says that its queue has a dead-letter policy.
func Keeper(hasPolicy, dropRejected bool) ack.Keeper {
	switch {
	case hasPolicy && dropRejected:
		return ack.KeptOnlyByBroker
	case hasPolicy:
		return ack.KeptByBroker
	case dropRejected:
		return ack.KeptByNobody
	}
	return ack.KeptByStore
}

// CheckKept returns an error if a Reject would lose its message, which the source must then leave at its broker. Only
// [ack.Once] and gates store a message before they reject it. ctx must come from Reject.
func CheckKept(ctx context.Context, keeper ack.Keeper) error {
	if keeper != ack.KeptByStore || receiving.ConsumerOf(ctx).KeepLetter != nil {
		return nil
	}
	return &countersign.MalformedError{
		Field: "source's option DropRejected",
		Reason: "is not set, and nobody would keep the rejected message, so it stays at its broker: " +
			"let ack.Once or a gate reject it, or set the option",
	}
}

// KeepInStore is for a Reject whose dead-letter destination has refused this message, for example as too large. Another
// try would only block its key, so the consumer keeps the body in its store. If the result is nil, the source goes on
// as if it had made the copy. If no store may keep it, the result is refusal. ctx must come from Reject.
//
// Don't call it for a destination that is missing, away or forbidden. That concerns all messages, and an operator can
// repair it.
func KeepInStore(ctx context.Context, refusal error) error {
	keep := receiving.ConsumerOf(ctx).KeepLetter
	if keep == nil {
		return refusal
	}
	if err := keep(ctx, refusal); err != nil {
		return errors.Join(refusal, errkind.Without(err))
	}
	return nil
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
