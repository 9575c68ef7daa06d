// Package httpchain connects package idempotency with the modules for gin and echo.
//
// Users combine any version of those modules with a newer library, so this package only grows.
package httpchain

import (
	"errors"
	"net/http"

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
