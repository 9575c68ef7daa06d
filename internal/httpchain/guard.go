package httpchain

import (
	"errors"
	"net/http"
	"sync/atomic"
	"time"
)

// ErrBypassed is the failure of handlers that have responded past the middleware.
var ErrBypassed = errors.New("idempotency: a response was written to the writer of outer middleware, where it can't be stored: " +
	"respond with the writer that the framework's context has when the handler runs")

// ErrResponded is the failure of a request whose response has begun before the middleware.
var ErrResponded = errors.New("idempotency: outer middleware has responded and has not ended the request, so the handlers were not run")

// A Guard stands in for the connection's writer while the handlers run. What reaches it has bypassed the
// middleware, so the transaction must not commit.
//
// An error goes on to the client, as that of a timeout must. A success would be a lie, and is dropped.
type Guard struct {
	http.ResponseWriter // of the connection

	status atomic.Int32 // 0 until a response begins
}

// IsBypassed reports whether a response has reached the guard.
func (g *Guard) IsBypassed() bool { return g.status.Load() != 0 }

// HasSent reports whether the client gets that response.
func (g *Guard) HasSent() bool { return g.status.Load() >= http.StatusBadRequest }

// WriteHeader implements [http.ResponseWriter].
func (g *Guard) WriteHeader(status int) {
	isFirst := status >= http.StatusOK && g.status.CompareAndSwap(0, int32(status))
	if isFirst && g.HasSent() {
		g.ResponseWriter.WriteHeader(status)
	}
}

// Write implements [http.ResponseWriter].
func (g *Guard) Write(p []byte) (int, error) {
	g.WriteHeader(http.StatusOK)
	if !g.HasSent() {
		return 0, ErrBypassed
	}
	return g.ResponseWriter.Write(p)
}

// SetWriteDeadline is for [http.ResponseController]. An Unwrap would lead past the guard.
func (g *Guard) SetWriteDeadline(deadline time.Time) error {
	return http.NewResponseController(g.ResponseWriter).SetWriteDeadline(deadline)
}

// Flush implements [http.Flusher].
func (g *Guard) Flush() {
	if g.HasSent() {
		_ = http.NewResponseController(g.ResponseWriter).Flush() // a Flusher has no way to report it
	}
}
