package idempotency

import (
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign/internal/handlertx"
	"github.com/countersign/countersign/once"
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

// maxStoredBodyBytes is the length above which a body is surely too large. The answer has the body in base64.
const maxStoredBodyBytes = once.MaxAnswerBytes / 4 * 3

var errTooLarge = errors.New("idempotency: the response is too large to be stored")

// A recorder is the [http.ResponseWriter] of one run of the handler.
type recorder struct {
	o            *Options
	client       http.ResponseWriter // only for its deadline
	hasFramework bool                // see [exchange]

	outer    http.Header // what header had when the run began
	header   http.Header
	sent     response // its header has the changes up to WriteHeader; later ones are not sent
	declared []string // the trailers, as of WriteHeader
	// hasFailedLate says that a status of 500 or more came after the response had begun, as from
	// middleware that has recovered from a panic.
	hasFailedLate bool
	isTooLarge    bool // the response can't be stored

	endings *handlertx.Endings
	// followsRollback says that the handler has set its status after it called Rollback on the database's own
	// handle. A deferred call comes too late for that.
	followsRollback bool
	isStatusHeld    bool // followsRollback was decided before WriteHeader
}

func (w *recorder) Header() http.Header { return w.header }

func (w *recorder) WriteHeader(status int) {
	switch {
	case status < 100 || status > 999:
		panic(fmt.Sprintf("idempotency: invalid WriteHeader code %d", status)) // as net/http does, but before the commit
	case w.sent.Status == 0 && status >= 200: // a status below 200 is not the response yet
		w.sent = response{Run: rand.Text(), Status: status, Header: w.changedHeaders()}
		w.declared = declaredTrailers(w.header)
		if !w.isStatusHeld {
			w.followsRollback = w.endings.WantsRollback()
		}
	case status >= 500:
		w.hasFailedLate = true
	}
}

func (w *recorder) Write(p []byte) (int, error) {
	w.WriteHeader(http.StatusOK)
	if w.isTooLarge || len(w.sent.Body)+len(p) > maxStoredBodyBytes && !w.mayBeSentUnstored() {
		w.isTooLarge = true
		w.sent.Body = nil
		return 0, errTooLarge
	}
	w.sent.Body = append(w.sent.Body, p...)
	return len(p), nil
}

// mayBeSentUnstored reports whether the response is an error page that the client can get although it is not stored.
// In gin and echo, that includes each 4xx, because the handler can still report an error.
func (w *recorder) mayBeSentUnstored() bool {
	status := w.sent.Status
	return status >= 500 || w.o.isRetryStatus(status) || status >= 400 && w.hasFramework
}

// SetWriteDeadline is for [http.ResponseController]. An Unwrap would also expose Flush and Hijack, and SetReadDeadline:
// the body has been read, so a read deadline would only expire the server's background read and cancel the request.
func (w *recorder) SetWriteDeadline(deadline time.Time) error {
	return http.NewResponseController(w.client).SetWriteDeadline(deadline)
}

// changedHeaders returns what the run has set, added or deleted. Outer middleware sets its own
// headers anew for each retry.
func (w *recorder) changedHeaders() http.Header {
	changed := w.header.Clone()
	for name, before := range w.outer {
		now := changed[name]
		switch {
		case slices.Equal(now, before):
			delete(changed, name)
		case addsUp(name):
			changed[name] = slices.DeleteFunc(now, func(value string) bool { return slices.Contains(before, value) })
		case now == nil:
			changed[name] = nil // net/http does not send such a header
		}
	}
	return changed
}

// A flushRecorder is for the handlers behind [Middleware], which may expect an [http.Flusher].
type flushRecorder struct{ *recorder }

// HoldStatus implements [httpchain.StatusHolder].
func (w flushRecorder) HoldStatus() {
	w.isStatusHeld = true
	w.followsRollback = w.endings.WantsRollback()
}

// BeforeRollback implements [httpchain.RollbackAnnouncer].
func (w flushRecorder) BeforeRollback(f func()) { w.endings.BeforeRollback(f) }

// Flush fixes the status and the headers. Nothing is sent before the commit.
func (w flushRecorder) Flush() { w.WriteHeader(http.StatusOK) }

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
