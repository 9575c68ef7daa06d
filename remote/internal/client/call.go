package client

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/errkind"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/internal/telemetry"
	"github.com/countersign/countersign/occurrence"
	pb "github.com/countersign/countersign/remote/internal/gen/countersignv1"
	"github.com/countersign/countersign/remote/internal/wire"
	"github.com/countersign/countersign/store"
)

// The capabilities that a server can advertise.
const (
	Occurrences    = "occurrences"
	Operations     = "operations"
	Attendance     = "attendance"
	Events         = "events"
	EffectReceipts = "effect-receipts"
	Limits         = "limits"
	Flows          = "flows"
)

// A Call is one request that its caller can abandon at any time.
type Call[Message, Reply, Result any] struct {
	Request    any // of the core, which decides the type of an unknown outcome; can be nil for a read
	Message    Message
	Trace      string        // as it is stored; can be empty
	TenantHash string        // that recorded jobs inherit; can be empty
	Wait       time.Duration // for which the message asks the server; usually 0
	Send       func(Store, context.Context, Message) (Reply, error)
	Decode     func(Reply) (Result, error)
}

// Do sends the request once.
func (call Call[Message, Reply, Result]) Do(ctx context.Context, c *Conn) (Result, error) {
	var none Result
	if err := c.Check(ctx); err != nil {
		return none, err
	}
	e := &exchange{tenantHash: call.TenantHash}
	_, e.isForCapabilities = any(call.Message).(*pb.ReadCapabilitiesRequest)
	_, e.isForRecovery = any(call.Message).(*pb.ListLeasesRequest)
	_, e.isUnrepeatable = call.Request.(eventlog.AppendEvents)
	if m, ok := any(call.Message).(*pb.AppendEventsRequest); ok {
		m.ViolationsInResponse = c.isGRPC // a trailer would cut the list
	}
	if call.Trace != "" {
		e.traceparent, e.tracestate = telemetry.TraceHeaders(call.Trace)
	}
	limit := c.timeout
	if call.Wait > 0 {
		limit = call.Wait + c.slack
	}
	limited, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	reply, err := call.Send(c.store, e.begin(limited), call.Message)
	if err != nil {
		return none, c.explain(ctx, e, call.Request, withTimeout(limited, err, limit))
	}
	c.noteAccepted()
	if m, ok := any(reply).(*pb.AppendEventsResponse); ok && m.GetError() != nil {
		return none, wire.DecodeDetail(call.Request, m.GetError())
	}
	result, err := call.Decode(reply)
	if err != nil {
		return none, wire.DecodeError(ctx, call.Request, err)
	}
	return result, nil
}

// withTimeout names the limit if that has ended a request. The error of a context is not passed on, because a caller would take it
// for the end of its own.
func withTimeout(limited context.Context, err error, limit time.Duration) error {
	if !errors.Is(err, context.DeadlineExceeded) || limited.Err() == nil {
		return err
	}
	return &silenceError{limit}
}

// A silenceError says that the server has sent nothing for too long.
type silenceError struct{ limit time.Duration }

func (e *silenceError) Error() string {
	return fmt.Sprintf("the server has not answered within %v", e.limit)
}

// explain returns the error that the caller of a failed exchange gets. ctx is the caller's, and req is the request of the core.
func (c *Conn) explain(ctx context.Context, e *exchange, req any, err error) error {
	if c.isGRPC && !c.hasAnswered.Load() {
		err = fmt.Errorf("%w; gRPC needs HTTP/2 up to the server, and the default protocol does not", err)
	}
	if _, isSilent := errors.AsType[*silenceError](err); isSilent || errors.Is(ctx.Err(), context.DeadlineExceeded) {
		c.noteTimeout(e)
	}
	switch {
	case e.isUnsent() && ctx.Err() != nil:
		return &store.NotTakenError{Err: countersign.ContextError(ctx)}
	case e.isUnsent():
		return &store.UnavailableError{Reason: "no request was sent to " + c.address, Err: err}
	}
	decoded := wire.DecodeError(ctx, req, err)
	if wire.IsAnswer(decoded) {
		c.hasAnswered.Store(true)
		noteIfBusy(ctx, decoded)
		if field, ok := wire.UnknownField(decoded); ok { // a consumer would reject a malformed message for good
			return &store.UnsupportedError{Capability: field + " at this server: upgrade the servers before the clients"}
		}
		if c.isPassingRefusal(e, req, decoded) {
			return &store.UnavailableError{Reason: "a server at " + c.address + " has stopped accepting the worker's token", Err: decoded}
		}
		return decoded
	}
	status := int(e.strayStatus.Load())
	if status == 0 {
		return decoded
	}
	stray := &strayError{address: c.address, status: status}
	if c.isMisdirected(ctx, e) {
		return stray
	}
	return wire.DecodeError(ctx, req, errkind.Without(stray))
}

// suspectAfter is how long a call must have waited in vain to say anything about its connection.
const suspectAfter = 100 * time.Millisecond

// noteTimeout follows a call that has got no answer in time. HTTP/1.1 has no pings, so nothing else shows that a connection has died
// without a reset. The idle ones have probably died with it, and each would cost the next try its whole time.
func (c *Conn) noteTimeout(e *exchange) {
	isCurrent := e.client.Load() == c.calls.client.Load() // else they were replaced since, or it was not sent
	if isCurrent && time.Since(e.began) >= suspectAfter {
		c.calls.distrustConnections()
	}
}

func noteIfBusy(ctx context.Context, err error) {
	if _, isBusy := errors.AsType[*store.BusyError](err); isBusy {
		runner.NoteStarved(ctx)
	}
}

// isMisdirected reports whether the URL is to blame for a stray response. A balancer can also send one while it has no server, or
// after a commit. So the URL is only wrong if it has never led to a server, and a question for the capabilities goes astray too.
func (c *Conn) isMisdirected(ctx context.Context, e *exchange) bool {
	if c.hasAnswered.Load() {
		return false
	}
	if e.isForCapabilities {
		return true
	}
	_, err := c.ReadCapabilities(ctx)
	_, isStray := errors.AsType[*strayError](err)
	return isStray
}

// A strayError says that something else than a server of countersign has answered. It matches [countersign.ErrRefused]. It is no
// MalformedError, because a consumer would reject its message for that.
type strayError struct {
	address string
	status  int
}

func (e *strayError) Error() string {
	advice := "check the URL's scheme, port and path, and that the handler is mounted there"
	switch {
	case e.status == http.StatusUnauthorized, e.status == http.StatusForbidden:
		advice = "check the URL, and the credentials that a proxy before the server needs"
	case e.status >= http.StatusMultipleChoices && e.status < http.StatusBadRequest:
		advice = "redirects are not followed, so use the final URL"
	}
	return fmt.Sprintf("remote: %s has answered with HTTP status %d, and not as a countersign server: %s", e.address, e.status, advice)
}

// Is reports whether target is the error's kind.
func (e *strayError) Is(target error) bool { return target == countersign.ErrRefused }

// ReadCapabilities asks what the server offers.
func (c *Conn) ReadCapabilities(ctx context.Context) ([]string, error) {
	return Call[*pb.ReadCapabilitiesRequest, *pb.ReadCapabilitiesResponse, []string]{
		Message: &pb.ReadCapabilitiesRequest{},
		Send:    Store.ReadCapabilities,
		Decode: func(m *pb.ReadCapabilitiesResponse) ([]string, error) {
			c.mu.Lock()
			defer c.mu.Unlock()
			c.capabilities = m.GetCapabilities()
			return c.capabilities, nil
		},
	}.Do(ctx, c)
}

// Require returns a [*store.UnsupportedError] unless the server has advertised a capability. It asks as long as that is missing,
// because the server may be upgraded.
func (c *Conn) Require(ctx context.Context, capability string) error {
	if c.isOffered(capability) {
		return nil
	}
	offered, err := c.ReadCapabilities(ctx)
	if err != nil {
		return err
	}
	if !slices.Contains(offered, capability) {
		return &store.UnsupportedError{Capability: capability}
	}
	return nil
}

// isOffered reports whether the server has advertised a capability when it was asked last.
func (c *Conn) isOffered(capability string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Contains(c.capabilities, capability)
}

// tokenPatience is how long a running worker tries again while its token is refused, and no call succeeds.
const tokenPatience = time.Minute

// noteAccepted says that a call has succeeded.
func (c *Conn) noteAccepted() {
	c.hasAnswered.Store(true)
	c.refusedSince.Store(nil)
}

// isPassingRefusal reports whether a running worker should repeat a call whose token was refused. A run begins only with a token
// that works. While that is replaced, one server can lag behind the others, or a RoundTripper behind the servers. If the refusal
// were final, it would end the run, stop a handler, or drop the outcome of a job, which would then run again.
func (c *Conn) isPassingRefusal(e *exchange, req any, err error) bool {
	_, isUnauthenticated := errors.AsType[*wire.UnauthenticatedError](err)
	isOfWorker := e.isForAttendance || e.isForRecovery || isAboutLeases(req)
	if !isUnauthenticated || !isOfWorker || !c.hasRun() {
		return false
	}
	now := time.Now()
	c.refusedSince.CompareAndSwap(nil, &now)
	since := c.refusedSince.Load()
	return since == nil || now.Sub(*since) < tokenPatience
}

func isAboutLeases(req any) bool {
	switch req.(type) {
	case occurrence.ClaimOccurrences, occurrence.RenewLease, occurrence.CompleteOccurrence, occurrence.FailOccurrence, occurrence.ReleaseOccurrence:
		return true
	}
	return false
}

// hasRun reports whether a worker is running over the connection.
func (c *Conn) hasRun() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.attendants) > 0
}
