package natsjetstream

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/countersign/countersign/internal/broker"
	"github.com/countersign/countersign/relay"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

// The headers of a message, besides Nats-Msg-Id, which has [relay.Publication].ID. NATS replaces line breaks in
// headers by spaces, and removes white space at both ends. A kind or a key that this would change is also sent in the header
// Countersign-Kind-Escaped or Countersign-Key-Escaped, escaped as in a URL.
const (
	HeaderOwner         = "Countersign-Owner"
	HeaderKey           = "Countersign-Key"    // only of a [relay.Message] that has a Key
	HeaderEffect        = "Countersign-Effect" // the effect's id, which is unique for its owner
	HeaderKind          = "Countersign-Kind"   // of a [relay.Message], and of an effect whose subject is not its kind
	HeaderSchemaVersion = "Countersign-Schema-Version"
	HeaderCodecVersion  = "Countersign-Codec-Version"
)

// The names of the [relay.TraceHeaders].
const (
	headerTraceparent = "traceparent"
	headerTracestate  = "tracestate"
)

// Options are the options of a [Publisher]. The zero value is useful.
type Options struct {
	// Subject returns the subject for an effect. Nil takes the effect's Kind as the subject. The messages of a key keep
	// their order only if one consumer receives all their subjects.
	Subject func(p relay.Publication) string
}

// A Publisher is a [relay.Publisher] for JetStream.
type Publisher struct {
	js     jetstream.Publisher
	o      Options
	lookup *lookup // nil if js can only publish
}

var _ relay.Publisher = (*Publisher)(nil)

// New returns a publisher. js is what [jetstream.New] returns.
func New(js jetstream.Publisher, o Options) *Publisher {
	if o.Subject == nil {
		o.Subject = func(p relay.Publication) string { return p.Effect.Kind }
	}
	return &Publisher{js: js, o: o, lookup: newLookup(js)}
}

// Publish implements [relay.Publisher]. It first looks for a publication that is Repeated, so the relay needs no [relay.Options].Lookup.
func (p *Publisher) Publish(ctx context.Context, pub relay.Publication) error {
	subject := p.o.Subject(pub)
	if !isSubject(subject) {
		return relay.Never(fmt.Errorf("%w %q", jetstream.ErrInvalidSubject, subject))
	}
	if pub.Repeated && p.lookup != nil && p.lookup.isPublished(ctx, subject, pub) {
		return nil
	}
	payload := pub.Effect.Payload
	msg := &nats.Msg{Subject: subject, Data: payload.Bytes, Header: nats.Header{
		jetstream.MsgIDHeader: {pub.ID},
		HeaderOwner:           {pub.Owner},
		HeaderEffect:          {pub.Effect.ID},
		HeaderSchemaVersion:   {strconv.FormatUint(uint64(payload.SchemaVersion), 10)},
		HeaderCodecVersion:    {strconv.FormatUint(uint64(payload.CodecVersion), 10)},
	}}
	if key := broker.MessageKey(pub); key != "" {
		msg.Header.Set(HeaderKey, key)
	}
	if kind := pub.Effect.Kind; kind != subject || broker.IsMessage(pub) {
		msg.Header.Set(HeaderKind, kind)
	}
	setHeaders(msg.Header, broker.EscapedHeaders(pub))
	traceparent, tracestate := relay.TraceHeaders(ctx, pub)
	if traceparent != "" {
		msg.Header.Set(headerTraceparent, traceparent)
	}
	if tracestate != "" {
		msg.Header.Set(headerTracestate, tracestate)
	}
	_, err := p.js.PublishMsg(ctx, msg)
	if isTooLarge(err) && traceparent != "" { // headers count, and a trace is no reason to park an effect
		msg.Header.Del(headerTraceparent)
		msg.Header.Del(headerTracestate)
		_, err = p.js.PublishMsg(ctx, msg)
	}
	if isTooLarge(err) {
		return broker.TooLarge(msg.Size(), 0, err)
	}
	if errors.Is(err, jetstream.ErrNoStreamResponse) {
		return fmt.Errorf("%w: check that a stream has the subject %q, and create one if none has", err, subject)
	}
	return err
}

func setHeaders(header nats.Header, values map[string]string) {
	for name, value := range values {
		header.Set(name, value)
	}
}

// The server's refusals of a message for which the client has no constants.
const (
	codeStoreFailed    jetstream.ErrorCode = 10077 // a stream with DiscardNew has no room for it
	codeHeaderTooLarge jetstream.ErrorCode = 10097
	codeSealed         jetstream.ErrorCode = 10109
)

func hasCode(err error, codes ...jetstream.ErrorCode) bool {
	refusal, ok := errors.AsType[*jetstream.APIError](err)
	return ok && slices.Contains(codes, refusal.ErrorCode)
}

func isTooLarge(err error) bool {
	return errors.Is(err, nats.ErrMaxPayload) || hasCode(err, jetstream.JSErrCodeStreamMessageExceedsMaximum, codeHeaderTooLarge)
}

// isSubject reports whether a message can have this subject. The server closes the connection if a subject is too
// long, and would store one with wildcards.
func isSubject(subject string) bool {
	for token := range strings.SplitSeq(subject, ".") {
		if token == "" || token == "*" || token == ">" || strings.ContainsAny(token, " \t\r\n\x00") {
			return false
		}
	}
	return len(subject) <= 2048
}
