package erasure

import (
	"regexp"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/countersign/countersign/internal/inspect"
)

// mentions reports whether a payload has an id as a whole word. The library does not know the payload's format, so it tries the usual
// ones. That can find too much, which is why it is only a reason to list a record.
func mentions(payload, id string) bool {
	return inspect.HasPart(payload, id) || hasEscaped(payload, id) || hasField(payload, id)
}

var escapes = regexp.MustCompile(`\\u[0-9a-fA-F]{4}|\\[bfnrt/"\\]|%[0-9a-fA-F]{2}`)

// hasEscaped undoes the escapes of JSON and of URLs. They can be in the id, or make a letter or a digit stand before it.
func hasEscaped(payload, id string) bool {
	return strings.ContainsAny(payload, `\%`) && inspect.HasPart(escapes.ReplaceAllStringFunc(payload, unescape), id)
}

func unescape(escape string) string {
	code, _ := strconv.ParseUint(strings.TrimLeft(escape, `\u%`), 16, 16) // only used where the pattern has checked the digits
	switch {
	case escape[0] == '%':
		return string([]byte{byte(code)})
	case escape[1] == 'u':
		return string(rune(code))
	case strings.ContainsAny(escape, "bfnrt"):
		return " "
	}
	return escape[1:]
}

// hasField reports whether a binary payload has the id after its length, as Protobuf and Avro write it. The bytes around such a field
// can look like letters or digits.
func hasField(payload, id string) bool {
	const mostOfOneByte = 127
	for _, length := range []int{len(id), 2 * len(id)} {
		if length <= mostOfOneByte && strings.Contains(payload, string(rune(length))+id) {
			return isBinary(payload)
		}
	}
	return false
}

func isBinary(payload string) bool {
	return !utf8.ValidString(payload) || strings.ContainsFunc(payload, func(r rune) bool { return r < ' ' && !strings.ContainsRune("\t\n\r", r) })
}
