package client

import (
	"context"
	"net/http"
	"net/http/httptrace"
	"strings"
	"sync/atomic"
	"time"

	"connectrpc.com/connect/v2"
)

// An exchange is one HTTP request with its response. It tells how far a failed call has come. The generated code stands between a
// call and the [sender], so the exchange travels in the context.
type exchange struct {
	isForCapabilities       bool
	isForAttendance         bool
	isForRecovery           bool
	isUnrepeatable          bool
	traceparent, tracestate string
	tenantHash              string

	began time.Time
	trace httptrace.ClientTrace

	client         atomic.Pointer[http.Client] // that has sent it, or nil
	isEncoded      atomic.Bool
	isConnecting   atomic.Bool  // stays false if a RoundTripper does not use net/http
	connectedAfter atomic.Int64 // 1 + the nanoseconds from began to the first connection; 0 without one
	strayStatus    atomic.Int32 // of a response that looks as if the URL were wrong; else 0
}

type exchangeKey struct{}

func exchangeOf(ctx context.Context) *exchange {
	e, _ := ctx.Value(exchangeKey{}).(*exchange)
	return e
}

// begin returns the context for the request.
func (e *exchange) begin(ctx context.Context) context.Context {
	e.began = time.Now()
	ctx, _ = connect.NewClientContext(ctx) // the headers of a user's own call must not become ours
	e.trace.GetConn = func(string) { e.isConnecting.Store(true) }
	e.trace.GotConn = func(httptrace.GotConnInfo) { e.connectedAfter.CompareAndSwap(0, 1+int64(time.Since(e.began))) }
	return httptrace.WithClientTrace(context.WithValue(ctx, exchangeKey{}, e), &e.trace)
}

// sentAt returns a time before which no server had the request.
func (e *exchange) sentAt() time.Time {
	return e.began.Add(time.Duration(max(e.connectedAfter.Load()-1, 0)))
}

// isUnsent reports whether it is certain that no server has got the request.
func (e *exchange) isUnsent() bool {
	hasFailedToConnect := e.isConnecting.Load() && e.connectedAfter.Load() == 0
	return hasFailedToConnect || !e.isEncoded.Load()
}

func (e *exchange) noteResponse(r *http.Response) {
	isPassing := r.StatusCode >= http.StatusInternalServerError || r.StatusCode == http.StatusRequestTimeout || r.StatusCode == http.StatusTooManyRequests
	isOfProtocol := r.StatusCode == http.StatusOK && strings.HasPrefix(r.Header.Get("Content-Type"), "application/")
	if !isPassing && !isOfProtocol {
		e.strayStatus.Store(int32(r.StatusCode))
	}
}
