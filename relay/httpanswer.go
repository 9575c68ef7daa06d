package relay

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"time"

	"github.com/countersign/countersign/internal/repeat"
)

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
