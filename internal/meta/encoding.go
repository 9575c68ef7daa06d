package meta

import (
	"context"
	"encoding/base64"
	"log/slog"
	"net/url"
	"strings"
)

const (
	// MaxStoredBytes is what the column trace has left beside a traceparent. Up to fewKeys keys never need more, and
	// more keys only if they have many special characters.
	MaxStoredBytes = 456
	fewKeys        = 16

	maxFields = 256 // that [ParseQuery] reads, so that a huge text costs little
)

// base64Mark begins a key or a value that is stored in base64. A query string has this character only escaped.
const base64Mark = "*"

// Query returns the values as a query string, as in "request=r-7&user=42". That is their form in the remote protocol,
// in a row of new_jobs, and for operators.
func Query(v Values) string { return join(v.pairs(), url.QueryEscape) }

// ParseQuery returns the values in a query string that anybody may have written. Of several values for a key, the last
// one counts. ParseQuery leaves out those that are malformed or don't fit, and warns of the first. log can be nil.
func ParseQuery(ctx context.Context, query string, log *slog.Logger) Values {
	var pairs []pair
	fields := 0
	for field := range strings.SplitSeq(query, "&") {
		if fields++; field == "" {
			continue
		}
		escapedKey, escapedValue, hasValue := strings.Cut(field, "=")
		key, keyErr := url.QueryUnescape(escapedKey)
		value, valueErr := url.QueryUnescape(escapedValue)
		isKept := fields <= maxFields && hasValue && keyErr == nil && valueErr == nil
		if isKept {
			pairs, isKept = set(pairs, pair{key, value})
		}
		if !isKept && log != nil {
			if !hasValue { // the field may be a value
				key = ""
			}
			warn(ctx, log, key)
			log = nil
		}
	}
	return encode(pairs)
}

// Stored returns the stored text of the values. It is printable ASCII.
func Stored(v Values) string { return v.stored }

// ParseStored is the inverse of [Stored]. It returns false for a text of another form.
func ParseStored(text string) (_ Values, ok bool) {
	if text == "" {
		return Values{}, true
	}
	for field := range strings.SplitSeq(text, "&") {
		if _, ok := decodePair(field); !ok {
			return Values{}, false
		}
	}
	return Values{text}, true
}

// encode makes the stored text, which is stored format. It is a query string. Escaping can triple a length, so a long
// text uses base64 where that is shorter.
func encode(pairs []pair) Values {
	if query := join(pairs, url.QueryEscape); len(query) <= MaxBytes {
		return Values{query}
	}
	return Values{join(pairs, func(text string) string {
		escaped := url.QueryEscape(text)
		if packed := base64Mark + base64.RawURLEncoding.EncodeToString([]byte(text)); len(packed) < len(escaped) {
			return packed
		}
		return escaped
	})}
}

func join(pairs []pair, escape func(string) string) string {
	fields := make([]string, len(pairs))
	for i, p := range pairs {
		fields[i] = escape(p.key) + "=" + escape(p.value)
	}
	return strings.Join(fields, "&")
}

// decodePair decodes a field of a stored text.
func decodePair(field string) (_ pair, ok bool) {
	escapedKey, escapedValue, _ := strings.Cut(field, "=")
	key, keyErr := unescape(escapedKey)
	value, valueErr := unescape(escapedValue)
	return pair{key, value}, keyErr == nil && valueErr == nil && value != ""
}

func unescape(text string) (string, error) {
	if packed, isPacked := strings.CutPrefix(text, base64Mark); isPacked {
		data, err := base64.RawURLEncoding.DecodeString(packed)
		return string(data), err
	}
	return url.QueryUnescape(text)
}
