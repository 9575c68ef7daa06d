package broker

import (
	"cmp"
	"iter"
	"net/url"
	"strings"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/relay"
)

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
