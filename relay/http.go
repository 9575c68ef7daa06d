package relay

import (
	"bytes"
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/repeat"
)

// An HTTPPublisher sends each effect as a POST request. The body is the effect's payload, and the header Idempotency-Key
// has [Publication].ID, so that the receiver can recognise repetitions. The request also has the [TraceHeaders].
//
// An answer with a status from 200 to 299 means that the effect was applied. The statuses 400, 410, 413, 415 and 422
// say that the request itself is wrong, and park the effect. After any other answer it is sent again later, also after
// 401 and 404, which a wrong setting of either side causes. The next attempt waits at least as long as the header
// Retry-After says, up to 24 hours. A parked [Message] holds up its key, so name the status of a final refusal in
// RejectedStatus.
//
// If the receiver uses [github.com/countersign/countersign/idempotency.Handler], its problem "refused" (409) means
// rejected. Its problem "key-reused" (422) parks the effect, because an earlier attempt may have been applied. So does a
// replayed response that neither applies nor rejects the effect: it would never change.
//
// Errors name the scheme and the host of the URL. Its other parts, and those of redirects, are redacted, also where the
// receiver's answer quotes them.
type HTTPPublisher struct {
	URL    string
	Header http.Header // of each request, as Authorization and Content-Type; optional

	// Client is optional. Without a Transport, requests have the settings of [http.DefaultTransport], and a relay
	// keeps up to [Options].Concurrency idle connections to a host until it stops. In a Transport of your own, set
	// MaxIdleConnsPerHost to that number.
	Client *http.Client

	// RejectedStatus is optional: the status from 400 to 499 with which the receiver refuses an effect for good. Such
	// an effect is [Rejected], so nobody can send it again, and it raises no alarm. Choose a status that the receiver
	// uses for nothing else. Many frameworks answer 422 to any body that doesn't fit, as after a faulty deployment.
	//
	// The problems "key-reused" and "key-in-use" of package idempotency never reject an effect.
	RejectedStatus int
}

var _ Publisher = (*HTTPPublisher)(nil)

// The headers of a request, besides Idempotency-Key. Characters that a header can't have are escaped as in a URL.
const (
	HeaderOwner         = "Countersign-Owner"
	HeaderKey           = "Countersign-Key"    // [Publication.Key], unless it is empty
	HeaderEffect        = "Countersign-Effect" // the effect's id, which is unique for its owner
	HeaderKind          = "Countersign-Kind"
	HeaderSchemaVersion = "Countersign-Schema-Version"
	HeaderCodecVersion  = "Countersign-Codec-Version"
)

const maxRedirects = 10

// Publish implements [Publisher].
func (h *HTTPPublisher) Publish(ctx context.Context, p Publication) error {
	switch {
	case h == nil || h.URL == "":
		return Never(&countersign.MalformedError{Field: "publisher", Reason: "has no URL"})
	case h.RejectedStatus != 0 && (h.RejectedStatus < 400 || h.RejectedStatus > 499):
		return Never(&countersign.MalformedError{Field: "publisher's RejectedStatus", Reason: "is not from 400 to 499"})
	case ctx == nil:
		return &countersign.MalformedError{Field: "context", Reason: "is nil"}
	}
	payload := p.Effect.Payload
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, h.URL, bytes.NewReader(payload.Bytes))
	if err != nil {
		return Never(&countersign.MalformedError{Field: "publisher's URL", Reason: "can't be parsed"}) // err quotes it
	}
	if h.Header != nil {
		req.Header = h.Header.Clone()
	}
	req.Header.Set("Idempotency-Key", p.ID)
	if req.Header.Get("Content-Type") == "" {
		req.Header.Set("Content-Type", "application/octet-stream")
	}
	req.Header.Set(HeaderOwner, url.PathEscape(p.Owner))
	if key := p.Key(); key != "" {
		req.Header.Set(HeaderKey, url.PathEscape(key))
	}
	req.Header.Set(HeaderEffect, url.PathEscape(p.Effect.ID))
	req.Header.Set(HeaderKind, url.PathEscape(p.Effect.Kind))
	req.Header.Set(HeaderSchemaVersion, strconv.FormatUint(uint64(payload.SchemaVersion), 10))
	req.Header.Set(HeaderCodecVersion, strconv.FormatUint(uint64(payload.CodecVersion), 10))
	if traceparent, tracestate := TraceHeaders(ctx, p); traceparent != "" {
		req.Header.Set("Traceparent", traceparent)
		req.Header.Del("Tracestate")
		if tracestate != "" {
			req.Header.Set("Tracestate", tracestate)
		}
	}
	client := http.Client{}
	if h.Client != nil {
		client = *h.Client
	}
	if client.Transport == nil {
		client.Transport = defaultTransport(req)
	}
	var secrets urlSecrets
	secrets.add(h.URL)
	follow := client.CheckRedirect
	client.CheckRedirect = func(next *http.Request, via []*http.Request) error {
		secrets.add(next.URL.String())
		if req.Header.Get("Referer") == "" {
			next.Header.Del("Referer") // net/http has put the last URL there, for the next server's log
		}
		switch {
		case next.Method != http.MethodPost: // it would arrive without its body
			return http.ErrUseLastResponse
		case follow != nil:
			return follow(next, via)
		case len(via) >= maxRedirects:
			return errors.New("too many redirects")
		}
		return nil
	}
	res, err := client.Do(req)
	if err != nil {
		return secrets.redactError(req.URL, err)
	}
	defer func() { _ = res.Body.Close() }()
	return answerError(res, &secrets, h.RejectedStatus)
}

// The problem types of package idempotency whose status alone would mislead. They are the same in all releases.
const (
	problemRefused   = "https://pkg.go.dev/github.com/countersign/countersign/idempotency#refused"
	problemKeyReused = "https://pkg.go.dev/github.com/countersign/countersign/idempotency#key-reused"
	problemKeyInUse  = "https://pkg.go.dev/github.com/countersign/countersign/idempotency#key-in-use"
)

const (
	maxReasonBytes = 1 << 10  // of a response's body in an error
	maxAnswerBytes = 16 << 10 // that are read: more, so that a secret is redacted before the reason is truncated
)

// answerError returns what a response means, as the result of [Publisher].Publish.
func answerError(res *http.Response, secrets *urlSecrets, rejectedStatus int) error {
	body, readErr := io.ReadAll(io.LimitReader(res.Body, maxAnswerBytes))
	status := res.StatusCode
	if status >= 200 && status < 300 {
		return nil
	}
	secrets.add(res.Header.Get("Location"))
	reason := repeat.Beginning(secrets.redact(string(body)), maxReasonBytes)
	answer := fmt.Errorf("the receiver answered %d %s: %s", status, http.StatusText(status), reason)
	switch problem := problemType(body); {
	case status == http.StatusConflict && problem == problemRefused:
		return Rejected(answer)
	case status == http.StatusUnprocessableEntity && problem == problemKeyReused:
		return Never(fmt.Errorf("an earlier attempt with another URL or Content-Type may have been applied: %w", answer))
	case status == rejectedStatus:
		if readErr == nil && problem != problemKeyInUse { // the missing part of a body could name a problem
			return Rejected(answer)
		}
	case isWrongRequest(status):
		return Never(answer)
	}
	if status < 500 && readErr == nil && res.Header.Get("Idempotent-Replayed") == "true" {
		return Never(fmt.Errorf("every attempt gets the same stored response: %w", answer))
	}
	return &retryAfterError{err: answer, delay: parseRetryAfter(res.Header)}
}

// isWrongRequest reports whether a status says that the receiver will not take this request as it is.
func isWrongRequest(status int) bool {
	switch status {
	case http.StatusBadRequest, http.StatusGone, http.StatusRequestEntityTooLarge, http.StatusUnsupportedMediaType,
		http.StatusUnprocessableEntity:
		return true
	}
	return false
}

// problemType returns the type of an RFC 9457 problem, or "". The body may be truncated after the type.
func problemType(body []byte) string {
	decoder := json.NewDecoder(bytes.NewReader(body))
	first, err := decoder.Token()
	if err != nil || first != json.Delim('{') {
		return ""
	}
	for decoder.More() {
		name, err := decoder.Token()
		if err != nil {
			return ""
		}
		var value any
		if err := decoder.Decode(&value); err != nil {
			return ""
		}
		if text, ok := value.(string); ok && name == "type" {
			return text
		}
	}
	return ""
}

// parseRetryAfter returns the delay that a response asks for, in seconds or as a date. It is 0 if there is none.
func parseRetryAfter(header http.Header) time.Duration {
	value := header.Get("Retry-After")
	seconds, err := strconv.ParseUint(value, 10, 32)
	if err == nil || errors.Is(err, strconv.ErrRange) {
		return time.Duration(seconds) * time.Second
	}
	until, err := http.ParseTime(value)
	if err != nil {
		return 0
	}
	now, err := http.ParseTime(header.Get("Date")) // the receiver's clock may differ from ours
	if err != nil {
		now = time.Now()
	}
	return max(until.Sub(now), 0)
}

// A retryAfterError is a failure with the time for which the receiver wants no other attempt.
type retryAfterError struct {
	err   error
	delay time.Duration
}

func (e *retryAfterError) Error() string { return e.err.Error() }

func (e *retryAfterError) Unwrap() error { return e.err }

// retryAfter returns the delay that a publisher's error asks for, or 0.
func retryAfter(err error) time.Duration {
	if e, ok := errors.AsType[*retryAfterError](err); ok {
		return e.delay
	}
	return 0
}

const (
	pooledHosts    = 4 // how many receivers can each have an idle connection for every place of a relay
	maxIdlePerHost = 10_000
)

// An httpPool has the connections of one [Relay.Run]. [http.DefaultTransport] keeps only two idle ones
// for a host, so a relay would close nearly all of them between two claims.
//
// The pool travels in the context. So it also reaches an [HTTPPublisher] that is wrapped, or made for one call.
type httpPool struct {
	size int // idle connections for each host

	mu       sync.Mutex
	original *http.Transport // the default transport at the first request; nil before
	enlarged *http.Transport // its clone
}

type httpPoolKey struct{}

// withHTTPPool returns a context with a pool for so many concurrent requests.
func withHTTPPool(ctx context.Context, concurrency int) (_ context.Context, closePool func()) {
	pool := &httpPool{size: min(concurrency, maxIdlePerHost)}
	return context.WithValue(ctx, httpPoolKey{}, pool), pool.closeIdle
}

// defaultTransport returns the transport for a client that has none. If the program has wrapped the
// default transport or has sized its pool, that choice stays.
func defaultTransport(req *http.Request) http.RoundTripper {
	pool, inRelay := req.Context().Value(httpPoolKey{}).(*httpPool)
	original, isPlain := http.DefaultTransport.(*http.Transport)
	isHTTP := req.URL.Scheme == "http" || req.URL.Scheme == "https" // a clone lacks registered protocols
	if !inRelay || !isPlain || !isHTTP || original.MaxIdleConnsPerHost != 0 {
		return http.DefaultTransport
	}
	return pool.transport(original)
}

func (p *httpPool) transport(original *http.Transport) *http.Transport {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.original == nil {
		p.original = original
		p.enlarged = original.Clone()
		p.enlarged.MaxIdleConnsPerHost = p.size
		if original.MaxIdleConns != 0 { // 0 is no limit
			p.enlarged.MaxIdleConns = max(original.MaxIdleConns, pooledHosts*p.size)
		}
	}
	if p.original != original { // the program has replaced it since
		return original
	}
	return p.enlarged
}

func (p *httpPool) closeIdle() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.enlarged != nil {
		p.enlarged.CloseIdleConnections()
	}
}

// urlSecrets are the URLs of a request and of its redirects. Any part but the scheme and the host can be a token. Errors
// are logged and stored, and both transports and receivers quote URLs in theirs.
type urlSecrets struct{ urls []string }

func (s *urlSecrets) add(address string) { s.urls = append(s.urls, address) }

// urlWord matches the pieces of a URL that look the same in JSON, HTML and percent-encoding. Shorter ones, such as "v1",
// are redacted only as a part of the whole path or query.
var urlWord = regexp.MustCompile(`[\pL\pN_-]{4,}`)

// secretParts returns the texts by which an error could reveal a URL.
func secretParts(address string) []string {
	parts := []string{address}
	u, err := url.Parse(address)
	if err == nil {
		query, _ := url.QueryUnescape(u.RawQuery) // a malformed one has only its raw form
		parts = []string{u.Opaque, u.Path, u.EscapedPath(), u.RawQuery, query, u.Fragment, u.EscapedFragment()}
		if u.User != nil {
			password, _ := u.User.Password()
			basicAuth := base64.StdEncoding.EncodeToString([]byte(u.User.Username() + ":" + password))
			parts = append(parts, u.User.String(), u.User.Username(), password, basicAuth)
		}
	}
	parts = append(parts, urlWord.FindAllString(strings.Join(parts, " "), -1)...)
	return slices.DeleteFunc(parts, func(part string) bool { return len(part) < 2 })
}

// redact returns a text without the secrets.
func (s *urlSecrets) redact(text string) string {
	var parts []string
	for _, address := range s.urls {
		if len(address) > maxAnswerBytes { // a receiver must not make the search expensive with a huge Location
			return redacted
		}
		parts = append(parts, secretParts(address)...)
	}
	slices.SortFunc(parts, func(a, b string) int { return cmp.Compare(len(b), len(a)) }) // the first match wins
	var pairs []string
	for _, part := range parts {
		pairs = append(pairs, part, redacted)
	}
	return strings.NewReplacer(pairs...).Replace(text)
}

const redacted = "[redacted]"

// redactError returns an error of an HTTP client that names only the scheme and the host of the request.
func (s *urlSecrets) redactError(target *url.URL, err error) error {
	if target.Host == "" { // then what was taken for the scheme can be the user
		return errors.New("the publisher's URL does not begin with a scheme and a host")
	}
	if outer, ok := errors.AsType[*url.Error](err); ok {
		err = outer.Err
	}
	text := s.redact(err.Error())
	// net/http quotes such a header, and never shows it to CheckRedirect.
	const badLocation = "failed to parse Location header"
	if strings.Contains(err.Error(), badLocation) {
		text = badLocation
	}
	if text != err.Error() {
		err = &redactedError{text: text, cause: err}
	}
	return &url.Error{Op: "Post", URL: target.Scheme + "://" + target.Host, Err: err}
}

// A redactedError matches what its cause matches. It has no Unwrap, because error reporters print the whole chain.
type redactedError struct {
	text  string
	cause error
}

func (e *redactedError) Error() string { return e.text }

func (e *redactedError) Is(target error) bool { return errors.Is(e.cause, target) }

func (e *redactedError) As(target any) bool { return errors.As(e.cause, target) }
