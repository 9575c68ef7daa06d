// Package httpchain connects package idempotency with the modules for gin and echo.
//
// Users combine any version of those modules with a newer library, so this package only grows.
package httpchain

import (
	"errors"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign/internal/datasubject"
)

// RunKey is the key of a run in the context of its request. A *gin.Context passes on only keys of
// type string, so the run is also looked for under string(RunKey).
const RunKey key = "github.com/countersign/countersign/idempotency"

// DataSubjectKey is the key under which a *gin.Context must pass on the data subject of its request.
const DataSubjectKey = datasubject.Key

type key string

// A Chain is the handlers that follow the middleware, for one request. Pass it to the middleware as
// its next handler.
type Chain struct {
	// Serve runs the handlers in a transaction, which an error rolls back.
	Serve func(w http.ResponseWriter, r *http.Request) error
	// Route is the framework's pattern, or "". It is for the log, and no part of a key.
	Route string
	// CanRepeat says that Serve may be called again after a rollback.
	CanRepeat bool
	// Failure is set by the middleware if the request ends with an error of Serve. The middleware has
	// then sent the handlers' response if its status is 400 or more. Otherwise the framework must respond.
	Failure error
}

// ServeHTTP runs the handlers without a transaction.
func (c *Chain) ServeHTTP(w http.ResponseWriter, r *http.Request) { c.Failure = c.Serve(w, r) }

// ErrHandled is the failure of handlers that have called the framework's error handler themselves.
var ErrHandled = errors.New("idempotency: the handlers have passed an error to the error handler")

// A StatusHolder is the writer that [Chain].Serve gets. A framework that holds the status back until the
// body begins calls HoldStatus when a handler sets it, because the order of the handler's calls matters.
type StatusHolder interface{ HoldStatus() }

// A RollbackAnnouncer is the writer that [Chain].Serve gets. It calls f when a handler calls Rollback on the
// database's own handle. That is the last moment to hold a status that the handler has set before.
type RollbackAnnouncer interface{ BeforeRollback(f func()) }

// IsSafe reports whether a method only reads, by its definition.
func IsSafe(method string) bool {
	switch method {
	case "", http.MethodGet, http.MethodHead, http.MethodOptions, http.MethodTrace, "QUERY":
		return true
	}
	return false
}

// PassesThrough reports whether a request needs no transaction. route is "" if none matches, or if the
// router has not run yet: so only a request without a key is left to the framework's 404.
func PassesThrough(r *http.Request, route string) bool {
	return IsSafe(r.Method) || route == "" && r.Header.Get("Idempotency-Key") == ""
}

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
