package idempotency

import (
	"encoding/json"
	"net/http"
	"strings"
)

// A Problem is an error that this package sends to a client. [Options].WriteProblem can write it in your own format.
type Problem struct {
	// Code is one of the names in the package's documentation, such as "key-missing". The names never change, so
	// clients can compare them.
	Code   string
	Title  string // one sentence for people, which is the same for each problem with this Code
	Status int    // of the HTTP response
	Detail string // what the client can do, or the text of a refusal; it can be empty
}

var (
	keyMissing       = Problem{"key-missing", "Idempotency-Key is missing", http.StatusBadRequest, "Send a new key with each new request, and the same key with each retry."}
	keyMalformed     = Problem{"key-malformed", "Idempotency-Key is malformed", http.StatusBadRequest, "Send one key of 1 to 255 printable ASCII characters, in double quotes."}
	bodyUnreadable   = Problem{"body-unreadable", "The body can't be read", http.StatusBadRequest, ""}
	callerUnknown    = Problem{"caller-unknown", "The caller is not authenticated", http.StatusForbidden, ""}
	keyInUse         = Problem{"key-in-use", "A request with this Idempotency-Key is being handled", http.StatusConflict, "Send the same request again later to get its response."}
	refused          = Problem{"refused", "The request was refused", http.StatusConflict, ""}
	responseErased   = Problem{"response-erased", "The request was handled before, and its response was erased", http.StatusGone, ""}
	lengthRequired   = Problem{"length-required", "The retry can't be compared with the first request", http.StatusLengthRequired, "Send it with a Content-Length, and with the same Idempotency-Key."}
	bodyTooLarge     = Problem{"body-too-large", "The body is too large", http.StatusRequestEntityTooLarge, ""}
	keyReused        = Problem{"key-reused", "Idempotency-Key was used with another request", http.StatusUnprocessableEntity, "A retry must have the same URL, Content-Type and body. Send a new key with a new request."}
	responseTooLarge = Problem{"response-too-large", "The response is too large", http.StatusInternalServerError, "Nothing was written."}
	failed           = Problem{"failed", "The request can't be handled", http.StatusInternalServerError, ""}
	unavailable      = Problem{"unavailable", "The request was not completed", http.StatusServiceUnavailable, "Send the same request again, with the same Idempotency-Key."}
)

func refusal(reason string) Problem {
	p := refused
	p.Detail = reason
	return p
}

// problemBody is a [Problem] as in RFC 9457. Refusals are stored in this form, so it is stored format.
type problemBody struct {
	Type   string `json:"type"` // typePrefix and the code
	Title  string `json:"title"`
	Status int    `json:"status"`
	Detail string `json:"detail,omitempty"`
}

const typePrefix = "https://pkg.go.dev/github.com/countersign/countersign/idempotency#"

// response returns the problem in the default format.
func (p Problem) response(docsURL string) response {
	header := http.Header{"Content-Type": {"application/problem+json"}}
	if docsURL != "" {
		header.Set("Link", "<"+docsURL+`>; rel="describedby"; type="text/html"`)
	}
	if p.Code == keyInUse.Code || p.Code == unavailable.Code {
		header.Set("Retry-After", "1")
	}
	body, _ := json.Marshal(problemBody{typePrefix + p.Code, p.Title, p.Status, p.Detail}) // strings and a number
	return response{Status: p.Status, Header: header, Body: body}
}

// problem is the reverse of [Problem.response]. A handler's response is never a problem, because it has a run.
func (r response) problem() (p Problem, isProblem bool) {
	var body problemBody
	if r.Run != "" || json.Unmarshal(r.Body, &body) != nil {
		return Problem{}, false
	}
	code, isProblem := strings.CutPrefix(body.Type, typePrefix)
	return Problem{Code: code, Title: body.Title, Status: body.Status, Detail: body.Detail}, isProblem
}

// send writes a response to the client. A problem gets the service's format only here, so that a stored refusal has the
// format of the process that replays it.
func (x *exchange[T]) send(res response) {
	if x.o.WriteProblem == nil {
		res.send(x.w)
		return
	}
	p, isProblem := res.problem()
	if !isProblem {
		res.send(x.w)
		return
	}
	res.Header.Del("Content-Type")
	res.setHeaders(x.w.Header())
	w := &problemWriter{ResponseWriter: x.w, status: p.Status}
	x.o.WriteProblem(w, x.r, p)
	w.WriteHeader(p.Status)
}

// A problemWriter is the writer of [Options].WriteProblem. Its default status is that of the problem, and not 200.
type problemWriter struct {
	http.ResponseWriter
	status    int
	hasStatus bool
}

func (w *problemWriter) WriteHeader(status int) {
	if !w.hasStatus {
		w.hasStatus = status >= http.StatusOK // a lower status is not the response yet
		w.ResponseWriter.WriteHeader(status)
	}
}

func (w *problemWriter) Write(p []byte) (int, error) {
	w.WriteHeader(w.status)
	return w.ResponseWriter.Write(p)
}
