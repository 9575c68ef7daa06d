// Package broker has what the modules under brokers share: the headers of a message, and the errors of sources and publishers.
package broker

import (
	"cmp"
	"context"
	"iter"
	"net/url"
	"strconv"
	"strings"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/repeat"
	"github.com/countersign/countersign/internal/reserved"
	"github.com/countersign/countersign/relay"
)

// The names of headers. Brokers store them, so they never change.
const (
	HeaderID            = "Countersign-Id" // relay.Publication.ID; in a dead letter, the key that its message had
	HeaderOwner         = "Countersign-Owner"
	HeaderKey           = "Countersign-Key" // see MessageKey
	HeaderEffect        = "Countersign-Effect"
	HeaderKind          = "Countersign-Kind"
	HeaderSchemaVersion = "Countersign-Schema-Version"
	HeaderCodecVersion  = "Countersign-Codec-Version"
	HeaderReason        = "Countersign-Reason" // why a dead letter was rejected
	HeaderTraceparent   = "traceparent"
	HeaderTracestate    = "tracestate"
)

// Headers returns the headers of a publication, without those that are empty.
func Headers(ctx context.Context, p relay.Publication) map[string]string {
	traceparent, tracestate := relay.TraceHeaders(ctx, p)
	headers := map[string]string{
		HeaderID:            p.ID,
		HeaderOwner:         p.Owner,
		HeaderKey:           MessageKey(p),
		HeaderEffect:        p.Effect.ID,
		HeaderKind:          p.Effect.Kind,
		HeaderSchemaVersion: strconv.FormatUint(uint64(p.Effect.Payload.SchemaVersion), 10),
		HeaderCodecVersion:  strconv.FormatUint(uint64(p.Effect.Payload.CodecVersion), 10),
		HeaderTraceparent:   traceparent,
		HeaderTracestate:    tracestate,
	}
	for name, value := range headers {
		if value == "" {
			delete(headers, name)
		}
	}
	return headers
}

// RemoveTrace removes the trace from headers, and reports whether there was one. Headers count
// towards a broker's size limit, and a trace is no reason to park an effect.
func RemoveTrace(headers map[string]string) bool {
	_, found := headers[HeaderTraceparent]
	delete(headers, HeaderTraceparent)
	delete(headers, HeaderTracestate)
	return found
}

// OrderKey returns the key under which a broker keeps publications in order. It is empty if they need no order.
func OrderKey(p relay.Publication) string { return p.Key() }

// IsMessage reports whether a publication is a [relay.Message], and not the effect of an owner.
func IsMessage(p relay.Publication) bool { return reserved.IsOwner(p.Owner) }

// MessageKey returns the Key of a [relay.Message]. It is empty for the effect of an owner, which has [HeaderOwner] for that.
func MessageKey(p relay.Publication) string {
	if key := p.Key(); key != p.Owner {
		return key
	}
	return ""
}

// ReadHeaders returns a message with the Key, the Kind, the SchemaVersion, the trace and the WasDeadLetter that the
// headers have. It ignores the case of names, which some senders and transports change.
func ReadHeaders(headers iter.Seq2[string, string]) ack.Message {
	m := ack.Message{Kind: ReadKind(headers), WasDeadLetter: HasReason(headers)}
	var version string
	for name, value := range headers {
		readHeader(&m.Key, HeaderID, name, value)
		readHeader(&version, HeaderSchemaVersion, name, value)
		readHeader(&m.Traceparent, HeaderTraceparent, name, value)
		readHeader(&m.Tracestate, HeaderTracestate, name, value)
	}
	if parsed, err := strconv.ParseUint(version, 10, 32); err == nil {
		m.SchemaVersion = uint32(parsed)
	}
	return m
}

// HasReason reports whether a message has [HeaderReason], which marks the dead letters that a source has published.
func HasReason(headers iter.Seq2[string, string]) bool {
	var reason string
	for name, value := range headers {
		readHeader(&reason, HeaderReason, name, value)
	}
	return reason != ""
}

// ReadOrderKey returns the [OrderKey] with which a message was published, or "". Other senders can set [HeaderKey] to get an order.
func ReadOrderKey(headers iter.Seq2[string, string]) string {
	var key, escaped, owner string
	for name, value := range headers {
		readHeader(&key, HeaderKey, name, value)
		readHeader(&escaped, HeaderEscapedKey, name, value)
		readHeader(&owner, HeaderOwner, name, value)
	}
	return cmp.Or(unescape(escaped), key, reserved.KeyOf(owner))
}

// readHeader sets a field if the header is the wanted one. The exact name wins.
func readHeader(field *string, wanted, name, value string) {
	if value != "" && (name == wanted || *field == "" && strings.EqualFold(name, wanted)) {
		*field = value
	}
}

const maxReasonBytes = 256

// Reason returns the value of [HeaderReason]: one short line of UTF-8 that is never empty.
func Reason(reason string) string {
	line := strings.Join(strings.Fields(repeat.ErrorText(reason, maxReasonBytes)), " ")
	if line == "" {
		return "rejected"
	}
	return line
}

// NATS, like HTTP, trims the value of a header and replaces its line breaks. A kind or a key that would be changed is sent a second
// time in one of these headers, escaped as in a URL. The plain header stays as it is, for consumers that don't know them.
const (
	HeaderEscapedKind = "Countersign-Kind-Escaped"
	HeaderEscapedKey  = "Countersign-Key-Escaped" // the [OrderKey]
)

// EscapedHeaders returns [HeaderEscapedKind] and [HeaderEscapedKey] if a publication needs them.
func EscapedHeaders(p relay.Publication) map[string]string {
	headers := map[string]string{}
	escapeIfNeeded(headers, HeaderEscapedKind, p.Effect.Kind)
	escapeIfNeeded(headers, HeaderEscapedKey, OrderKey(p))
	return headers
}

func escapeIfNeeded(headers map[string]string, name, value string) {
	if strings.TrimSpace(value) != value || strings.ContainsAny(value, "\r\n") {
		headers[name] = url.PathEscape(value)
	}
}

// unescape returns "" for a malformed value, so that the plain header counts.
func unescape(escaped string) string {
	value, _ := url.PathUnescape(escaped)
	return value
}

// ReadKind returns the kind with which a message was published, or "". Other senders can set [HeaderKind] to name one.
func ReadKind(headers iter.Seq2[string, string]) string {
	var kind, escaped string
	for name, value := range headers {
		readHeader(&kind, HeaderKind, name, value)
		readHeader(&escaped, HeaderEscapedKind, name, value)
	}
	return cmp.Or(unescape(escaped), kind)
}

// KindAndKeyHeaders returns the headers from which a source reads the Kind and the OrderKey of m again. They are for a dead letter
// that has no room for all headers.
func KindAndKeyHeaders(m ack.Message) map[string]string {
	headers := map[string]string{}
	if m.Kind != "" {
		headers[HeaderKind] = m.Kind
	}
	if m.OrderKey != "" {
		headers[HeaderKey] = m.OrderKey
	}
	escapeIfNeeded(headers, HeaderEscapedKind, m.Kind)
	escapeIfNeeded(headers, HeaderEscapedKey, m.OrderKey)
	return headers
}

// headerPrefix begins the name of each header that the library defines.
const headerPrefix = "Countersign-"

// IsReserved reports whether a publisher drops a header that the user's Prepare function has set. own are the headers
// that the publisher adds. Case is ignored, as it is by [ReadHeaders].
//
// Every name with the library's prefix is reserved, also if own lacks it. A function that forwards the headers of
// another message could otherwise pass on that message's key, or its marks of a dead letter.
//
// The two trace headers are reserved only if own has a trace, and then both are: a tracestate is valid only with its
// traceparent.
func IsReserved(name string, own map[string]string) bool {
	if strings.EqualFold(name, HeaderTraceparent) || strings.EqualFold(name, HeaderTracestate) {
		return own[HeaderTraceparent] != ""
	}
	return len(name) >= len(headerPrefix) && strings.EqualFold(name[:len(headerPrefix)], headerPrefix)
}

// WithoutReserved returns the prepared headers for which [IsReserved] is false. The result is a new map and never nil,
// because a Prepare function can give one map to many messages.
func WithoutReserved[M ~map[string]V, V any](prepared M, own map[string]string) M {
	kept := make(M, len(prepared)+len(own))
	for name, value := range prepared {
		if !IsReserved(name, own) {
			kept[name] = value
		}
	}
	return kept
}
