package broker

import "strings"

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
