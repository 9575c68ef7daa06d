package idempotency

import (
	"encoding/json"
	"maps"
	"net/http"
	"slices"
	"strings"
)

const replayedHeader = "Idempotent-Replayed"

// A response is what a client gets, and what is stored for its retries.
type response struct {
	Run    string      `json:"run"` // a random name of the run that has written the response
	Status int         `json:"status"`
	Header http.Header `json:"header"`
	Body   []byte      `json:"body"`
	// Trailer has the keys as the handler has set them, with or without [http.TrailerPrefix].
	Trailer http.Header `json:"trailer,omitempty"`
	// Content is the request's hash for [CompareContent], if it has one. The record's own hash stays that of the bytes,
	// which is stored format.
	Content string `json:"content,omitempty"`
}

// encode returns the answer that is stored for the response. content is [response.Content].
func (r response) encode(content string) []byte {
	r.Content = content
	r.Header = replayable(r.Header)
	r.Trailer = replayable(r.Trailer)
	text, _ := json.Marshal(r) // strings, bytes and a number
	return text
}

// unreplayedFields are secrets, or belong to one connection or message.
var unreplayedFields = []string{
	"Set-Cookie", "Date", "Content-Length",
	"Connection", "Keep-Alive", "Proxy-Authenticate", "Proxy-Connection", "Trailer", "Transfer-Encoding", "Upgrade",
}

// replayable returns the headers or trailers without the [unreplayedFields]. It does not change fields.
func replayable(fields http.Header) http.Header {
	kept := fields
	for key := range fields {
		if slices.Contains(unreplayedFields, strings.TrimPrefix(key, http.TrailerPrefix)) {
			kept = maps.Clone(kept)
			delete(kept, key)
		}
	}
	return kept
}

// send writes the response. If it has no status, only its headers are set.
func (r response) send(w http.ResponseWriter) {
	r.setHeaders(w.Header())
	if r.Status == 0 {
		return
	}
	r.announceTrailers(w.Header())
	w.WriteHeader(r.Status)
	_, _ = w.Write(r.Body) // if the client is gone, it can send the request again
	maps.Copy(w.Header(), r.Trailer)
}

// setHeaders adds the response's headers to those of outer middleware, and replaces those with the same names.
func (r response) setHeaders(header http.Header) {
	for name, values := range r.Header {
		if addsUp(name) {
			values = slices.Concat(header[name], values)
		}
		header[name] = values
	}
}

// addsUp reports whether a handler's values of a header are sent after those of outer middleware.
func addsUp(name string) bool { return name == "Set-Cookie" || name == "Vary" }
