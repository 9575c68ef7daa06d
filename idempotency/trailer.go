package idempotency

import (
	"net/http"
	"slices"
	"strings"
)

// declaredTrailers returns the names that the field Trailer lists.
func declaredTrailers(header http.Header) (names []string) {
	for _, list := range header["Trailer"] {
		for name := range strings.SplitSeq(list, ",") {
			names = append(names, http.CanonicalHeaderKey(strings.TrimSpace(name)))
		}
	}
	return names
}

// collectTrailers adds the trailers to the response, when the handler has returned. net/http has two
// kinds: names that were declared before the status, and keys with [http.TrailerPrefix].
func (w *recorder) collectTrailers() {
	for key, values := range w.header {
		hasPrefix := strings.HasPrefix(key, http.TrailerPrefix)
		isTrailer := hasPrefix || slices.Contains(w.declared, key)
		if !isTrailer || slices.Equal(values, w.outer[key]) {
			continue
		}
		if w.sent.Trailer == nil {
			w.sent.Trailer = http.Header{}
		}
		w.sent.Trailer[key] = slices.Clone(values)
	}
}

// announceTrailers must be called before the status is written. Otherwise net/http may choose a
// Content-Length, which leaves no place for trailers.
func (r response) announceTrailers(header http.Header) {
	declared := declaredTrailers(header)
	for key, values := range r.Trailer {
		switch {
		case strings.HasPrefix(key, http.TrailerPrefix):
			header[key] = values
		case !slices.Contains(declared, key):
			header.Add("Trailer", key)
		}
	}
}
