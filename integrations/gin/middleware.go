// Package csgin makes the handlers of gin safe to retry, as [idempotency.Middleware] does for
// net/http. The guide is docs/http.md.
package csgin

import (
	"bytes"
	"cmp"
	"errors"
	"io"
	"log/slog"
	"net/http"

	"github.com/countersign/countersign/idempotency"
	"github.com/countersign/countersign/internal/httpchain"
	"github.com/countersign/countersign/once"
	"github.com/gin-gonic/gin"
)

// Idempotent runs the handlers behind it in a transaction, once for each Idempotency-Key. It has the
// rules and defaults of [idempotency.Middleware]. Pass c or the request's context to [idempotency.Tx] and
// [idempotency.Rollback]. MongoDB's driver needs the request's context.
//
// These roll the transaction back, too. Nothing is stored, and the errors stay in c.Errors for your
// middleware. If the handler has set no status of 400 or more, the status is 500.
//
//   - c.Error, also through c.AbortWithError or c.Bind. The exception is a handler that sends a success
//     and does not abort: its errors are only for the log.
//   - c.Abort or c.Set without a status or a body. Outer middleware may be meant to respond then, with
//     an outcome that is not known here. Put such middleware after this one. The reason is logged.
//
// gin can't run its handlers twice. If the transaction must run again, as after a deadlock, nothing is
// stored, and the client gets status 503.
//
// Requests that match no route pass through, without a transaction.
func Idempotent[T once.Tx](db once.Database[T], o idempotency.Options) gin.HandlerFunc {
	middleware := idempotency.Middleware(db, o)
	return func(c *gin.Context) {
		if httpchain.IsSafe(c.Request.Method) || c.FullPath() == "" {
			c.Next()
			return
		}
		x := exchange{c: c, outerErrors: len(c.Errors)}
		defer x.abortIfUnfinished()
		chain := &httpchain.Chain{Route: c.FullPath(), Serve: x.run}
		middleware(chain).ServeHTTP(c.Writer, requestOf(c))
		if errors.Is(chain.Failure, errNoResponse) { // without gin's Logger, nobody would see it
			cmp.Or(o.Logger, slog.Default()).WarnContext(c.Request.Context(), "idempotency: a request failed",
				"handler", c.Request.Method+" "+chain.Route, "error", chain.Failure)
		}
		x.respond(chain.Failure)
	}
}

// Caller returns a function for [idempotency.Options].Caller that can read what your authentication has
// put into the *gin.Context.
func Caller(caller func(c *gin.Context) string) func(*http.Request) string {
	return httpchain.Caller(caller)
}

func requestOf(c *gin.Context) *http.Request {
	r := httpchain.WithFramework(c.Request, c)
	if body, ok := c.Value(gin.BodyBytesKey).([]byte); ok { // middleware has called ShouldBindBodyWith
		r.Body = io.NopCloser(bytes.NewReader(body))
	}
	return r
}

// An exchange is one request. Its handlers run at most once.
type exchange struct {
	c           *gin.Context
	outerErrors int     // in c.Errors before the run
	writer      *writer // of the run
	hasFinished bool    // the handlers have run and returned
	failure     error   // of the run
}

// run runs the rest of the chain with the writer and the request of the transaction.
func (x *exchange) run(w http.ResponseWriter, r *http.Request) error {
	c := x.c
	outerWriter := c.Writer
	outerRequest := c.Request
	defer func() {
		c.Writer = outerWriter
		c.Request = outerRequest
		c.Delete(string(httpchain.RunKey))
	}()
	x.writer = newWriter(r.Context(), w, outerWriter.Status())
	r.Pattern = c.FullPath() // for the log
	c.Writer = x.writer
	c.Request = r
	c.Set(string(httpchain.RunKey), r.Context().Value(httpchain.RunKey))
	outerKeys := countKeys(c)

	c.Next()
	x.hasFinished = true
	attached := c.Errors[min(x.outerErrors, len(c.Errors)):]
	x.failure = x.writer.finish(attached, c.IsAborted(), countKeys(c) > outerKeys)
	return x.failure
}

// countKeys counts the values in c, without the body that gin keeps there.
func countKeys(c *gin.Context) int {
	keys := c.Copy().Keys // under its lock
	delete(keys, gin.BodyBytesKey)
	return len(keys)
}

// respond does what the middleware has left to gin. failure is the error that the request ends with.
func (x *exchange) respond(failure error) {
	c := x.c
	switch {
	case errors.Is(failure, errNoResponse): // outer middleware must not turn it into a success
		_ = c.AbortWithError(x.writer.failureStatus(), failure)
	case failure != nil && !c.Writer.Written():
		c.Status(x.writer.failureStatus())
	case failure == nil && x.failure != nil: // the client has another response, to which nothing must be added
		c.Errors = c.Errors[:min(x.outerErrors, len(c.Errors))]
	}
}

// abortIfUnfinished keeps gin from going on to other handlers after a replay or a panic.
func (x *exchange) abortIfUnfinished() {
	if !x.hasFinished {
		x.c.Abort()
	}
}
