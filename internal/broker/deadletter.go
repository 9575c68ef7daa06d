package broker

import (
	"bytes"
	"cmp"
	"context"
	"encoding/gob"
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
// Don't call it for a destination that is away or forbidden, or for a missing one if the broker keeps the message
// meanwhile. That concerns all messages, and an operator can repair it.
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

// HeaderTexts yields the headers of an [ack.Envelope].
func HeaderTexts(headers []ack.Header) iter.Seq2[string, string] {
	return func(yield func(name, value string) bool) {
		for _, h := range headers {
			if !yield(h.Name, string(h.Value)) {
				return
			}
		}
	}
}

// ReadEnvelope returns what most sources decode of a dead letter: see [ack.ReplaySource]. subject is that of the message.
func ReadEnvelope(e ack.Envelope, subject string) ack.Message {
	m := ReadHeaders(HeaderTexts(e.Headers))
	m.Payload = e.Body
	m.Headers = e.Headers
	m.Subject = subject
	m.Kind = cmp.Or(m.Kind, subject)
	m.OrderKey = ReadOrderKey(HeaderTexts(e.Headers))
	return m
}

// The replay of a message without a key calls SourceOptions.Key again. That must see what it would see in a delivery,
// or the message gets another key than its duplicates. An envelope has only headers of text, so the sources of RabbitMQ
// and SQS add the client's own form of such a message.

// headerOriginal is the last header of that envelope. Its value is in gob, and is stored format.
const headerOriginal = "Countersign-Original"

// AddOriginal returns the envelope with a message in the client's form. original needs no body.
func AddOriginal(e ack.Envelope, original any) ack.Envelope {
	var encoded bytes.Buffer
	if gob.NewEncoder(&encoded).Encode(original) == nil { // otherwise the replay takes the headers of text
		e.Headers = append(e.Headers, ack.Header{Name: headerOriginal, Value: encoded.Bytes()})
	}
	return e
}

// CutOriginal undoes [AddOriginal]. It reports whether the envelope had such a message.
func CutOriginal[T any](e ack.Envelope) (rest ack.Envelope, original T, found bool) {
	last := len(e.Headers) - 1
	if !e.NeedsKey || last < 0 || e.Headers[last].Name != headerOriginal {
		return e, original, false
	}
	err := gob.NewDecoder(bytes.NewReader(e.Headers[last].Value)).Decode(&original)
	e.Headers = e.Headers[:last]
	return e, original, err == nil
}

// A message that comes back from the dead letters must get the key that it had, in every consumer of its topic.
//
// Sources publish such letters only for the dead-letter policy of their queue. Older releases did so on every broker.
//
// A dead letter has the key of the consumer that rejected it in [HeaderID]. If that key came from SourceOptions.Key,
// it has replaced the sender's id, so the letter also has that id in [HeaderSenderID]. When the letter returns:
//
//   - A source with a Key function follows [KeyOfLetter].
//   - A source without one takes the sender's id, but only where the message was first published. Anywhere else it is
//     a reader of dead letters, and needs the rejecting consumer's key. The sources of SQS, Pub/Sub and Watermill
//     don't know where a letter came from, so they always take HeaderID.

// HeaderSenderID is the id that the sender gave the message of a dead letter, if that id was not the message's key.
const HeaderSenderID = "Countersign-Sender-Id"

// ReadSenderID returns the value of [HeaderSenderID], or "".
func ReadSenderID(headers iter.Seq2[string, string]) string {
	var id string
	for name, value := range headers {
		readHeader(&id, HeaderSenderID, name, value)
	}
	return id
}

// KeyOfLetter returns the key that a source's Key function gives a dead letter. asSent is a copy of the letter with
// the sender's id restored, and letterKey is the letter's [HeaderID].
//
// If the function finds letterKey in the copy, it is the one that made that key, and the letter keeps it. Otherwise
// the function gets the unchanged letter. So an operator's new key wins, and so does a function that reads a dead
// letter's own headers.
func KeyOfLetter[M any](key func(M) string, letter, asSent M, letterKey string) string {
	if letterKey != "" && key(asSent) == letterKey {
		return letterKey
	}
	return key(letter)
}
