package idempotency

import (
	"encoding/json"
	"maps"
	"net/http"
	"slices"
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
	// Content is the request's hash for [CompareContent], if it has one. The record's own hash stays that
	// of the bytes, which processes of every release compare.
	Content string `json:"content,omitempty"`
}

// storable returns the response without the headers that are not replayed: secrets, and those that
// belong to one connection or message.
func (r response) storable(content string) response {
	r.Content = content
	r.Header = r.Header.Clone()
	r.Trailer = r.Trailer.Clone()
	for _, name := range []string{
		"Set-Cookie", "Date", "Content-Length",
		"Connection", "Keep-Alive", "Proxy-Authenticate", "Proxy-Connection", "Trailer", "Transfer-Encoding", "Upgrade",
	} {
		r.Header.Del(name)
		r.Trailer.Del(name)
		delete(r.Trailer, http.TrailerPrefix+name)
	}
	return r
}

// send writes the response. If it has no status, only its headers are set.
func (r response) send(w http.ResponseWriter) {
	for name, values := range r.Header { // those that were set around this handler stay, unless the response has the same ones
		if addsUp(name) {
			values = slices.Concat(w.Header()[name], values)
		}
		w.Header()[name] = values
	}
	if r.Status == 0 {
		return
	}
	r.announceTrailers(w.Header())
	w.WriteHeader(r.Status)
	_, _ = w.Write(r.Body) // if the client is gone, it can send the request again
	maps.Copy(w.Header(), r.Trailer)
}

// addsUp reports whether a handler's values of a header are sent after those of outer middleware.
func addsUp(name string) bool { return name == "Set-Cookie" || name == "Vary" }

// A problem is an error as in RFC 9457. The names of the types are listed in the package's
// documentation. They never change, because clients compare them.
type problem struct {
	Type   string `json:"type"`
	Title  string `json:"title"`
	Status int    `json:"status"`
	Detail string `json:"detail,omitempty"`
}

const typePrefix = "https://pkg.go.dev/github.com/countersign/countersign/idempotency#"

var (
	keyMissing       = problem{"key-missing", "Idempotency-Key is missing", http.StatusBadRequest, "Send a new key with each new request, and the same key with each retry."}
	keyMalformed     = problem{"key-malformed", "Idempotency-Key is malformed", http.StatusBadRequest, "Send one key of 1 to 255 printable ASCII characters, in double quotes."}
	bodyUnreadable   = problem{"body-unreadable", "The body can't be read", http.StatusBadRequest, ""}
	callerUnknown    = problem{"caller-unknown", "The caller is not authenticated", http.StatusForbidden, ""}
	keyInUse         = problem{"key-in-use", "A request with this Idempotency-Key is being handled", http.StatusConflict, "Send the same request again later to get its response."}
	refused          = problem{"refused", "The request was refused", http.StatusConflict, ""}
	responseErased   = problem{"response-erased", "The request was handled before, and its response was erased", http.StatusGone, ""}
	lengthRequired   = problem{"length-required", "The retry can't be compared with the first request", http.StatusLengthRequired, "Send it with a Content-Length, and with the same Idempotency-Key."}
	bodyTooLarge     = problem{"body-too-large", "The body is too large", http.StatusRequestEntityTooLarge, ""}
	keyReused        = problem{"key-reused", "Idempotency-Key was used with another request", http.StatusUnprocessableEntity, "A retry must have the same URL, Content-Type and body. Send a new key with a new request."}
	responseTooLarge = problem{"response-too-large", "The response is too large", http.StatusInternalServerError, "Nothing was written."}
	failed           = problem{"failed", "The request can't be handled", http.StatusInternalServerError, ""}
	unavailable      = problem{"unavailable", "The request was not completed", http.StatusServiceUnavailable, "Send the same request again, with the same Idempotency-Key."}
)

func (p problem) response(docsURL string) response {
	header := http.Header{"Content-Type": {"application/problem+json"}}
	if docsURL != "" {
		header.Set("Link", "<"+docsURL+`>; rel="describedby"; type="text/html"`)
	}
	if p.Type == keyInUse.Type || p.Type == unavailable.Type {
		header.Set("Retry-After", "1")
	}
	p.Type = typePrefix + p.Type
	body, _ := json.Marshal(p) // strings and a number
	return response{Status: p.Status, Header: header, Body: body}
}
