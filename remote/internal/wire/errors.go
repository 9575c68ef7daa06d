package wire

import (
	"fmt"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/store"
)

// UnauthenticatedError says that the server does not accept the caller's credentials, or that there are none. Nothing was written.
//
// It matches [countersign.ErrRefused], so a worker ends with it instead of trying for ever. It does not match
// [countersign.ErrMalformed]: the request is not to blame, so don't reject a message for good because of it.
type UnauthenticatedError struct{}

func (e *UnauthenticatedError) Error() string {
	return `remote: the credentials are missing or wrong; send a token that the server knows, in the header "Authorization: Bearer <token>" or in ClientOptions.Token`
}

// Is reports whether target is the error's kind.
func (e *UnauthenticatedError) Is(target error) bool { return target == countersign.ErrRefused }

// DeniedError says that the caller lacks a right or a scope. Nothing was written. Like [UnauthenticatedError], it matches
// [countersign.ErrRefused], and not [countersign.ErrMalformed].
type DeniedError struct {
	Caller string            // as the server has authenticated it
	Right  string            // that is missing; empty if the scope is
	Scope  countersign.Scope // of the request; can be zero if a right is missing, because the server then does not read the request

	// Limit is the named limit that the request would have defined or paused for other queues too. Scope is then the whole event store.
	Limit string
}

func (e *DeniedError) Error() string {
	if e.Right != "" {
		return fmt.Sprintf("remote: caller %.80q lacks the right %.80q; add it to the caller's rights at the server", e.Caller, e.Right)
	}
	if e.Limit != "" {
		const text = "remote: caller %.80q needs the scope of %s to define or pause the limit %.80q; leave that to a worker with this scope, or add it at the server"
		return fmt.Sprintf(text, e.Caller, scopeInWords(e.Scope), e.Limit)
	}
	return fmt.Sprintf("remote: caller %.80q may not use %s; name one of its scopes, or add this one at the server", e.Caller, scopeInWords(e.Scope))
}

// Is reports whether target is the error's kind.
func (e *DeniedError) Is(target error) bool { return target == countersign.ErrRefused }

// FlowFullError says that a flow's round has no room for a signal. It unwraps to the error of an embedded store.
type FlowFullError struct{ Limit countersign.LimitError }

func (e *FlowFullError) Error() string { return e.Limit.Error() }
func (e *FlowFullError) Unwrap() error { return &e.Limit }

func scopeInWords(s countersign.Scope) string {
	switch {
	case s.Application:
		return fmt.Sprintf("the application's queue of event store %.80q", s.EventStore)
	case s.Namespace == "":
		return fmt.Sprintf("all of event store %.80q", s.EventStore)
	}
	return fmt.Sprintf("namespace %.80q of event store %.80q", s.Namespace, s.EventStore)
}

// The retryable errors of the server itself. Unlike those of a store, their reasons are sent to the caller.
var (
	// ErrShuttingDown says that the server takes no more calls.
	ErrShuttingDown error = &store.UnavailableError{Reason: reasonShuttingDown}

	// ErrTooManyStreams says that the caller has as many streams as the server permits.
	ErrTooManyStreams error = &store.UnavailableError{Reason: reasonTooManyStreams}
	// ErrOverloaded says that other calls have the memory that this one needs.
	ErrOverloaded error = &store.UnavailableError{Reason: reasonOverloaded}
	// ErrIncomplete says that the body of a request has broken off, or has taken too long.
	ErrIncomplete error = &store.UnavailableError{Reason: reasonIncomplete}
)

const (
	reasonShuttingDown   = "the server is shutting down"
	reasonTooManyStreams = "the caller has too many open streams at this server"
	reasonOverloaded     = "the server has no memory for this call at the moment"
	reasonIncomplete     = "the request has not arrived completely"
)

// The values of Error.kind.
const (
	kindRefused   = "refused"
	kindConflict  = "conflict"
	kindRetryable = "retryable"
	kindUnknown   = "unknown_outcome"
)

// InScope adds the scope of a request to its error, which can be nil. An [occurrence.LeaseLostError] does not have the scope, and
// the token in its detail needs it.
func InScope(scope countersign.Scope, err error) error {
	if err == nil {
		return nil
	}
	return &scopedError{scope: scope, err: err}
}

type scopedError struct {
	scope countersign.Scope
	err   error
}

func (e *scopedError) Error() string { return e.err.Error() }
func (e *scopedError) Unwrap() error { return e.err }
