package csgin

import (
	"bytes"
	"errors"
	"io"
	"net/http"

	"github.com/countersign/countersign/idempotency"
	"github.com/countersign/countersign/internal/httpchain"
	"github.com/countersign/countersign/internal/logging"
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
// After a panic, the status is 500 unless your recovery sets another one.
//
// Pass the result to Use, to a group or to a route, so that c.Next runs the handlers. Don't put it into the
// Middlewares of a server from oapi-codegen: that runs its handler afterwards, when an empty 200 is stored.
//
// gin can't run its handlers twice. If the transaction must run again, as after a deadlock, nothing is
// stored, and the client gets status 503.
//
// The handlers that Engine.HandleContext leads to run in the same transaction, and their response is stored.
// There, c.Error always rolls back. They can be behind this middleware again, but not behind another
// result of Idempotent.
//
// Nothing is committed if a response is written to the writer of outer middleware. If that has responded
// before, the handlers don't run.
//
// Requests that match no route pass through, without a transaction.
func Idempotent[T once.Tx](db once.Database[T], o idempotency.Options) gin.HandlerFunc {
	middleware := idempotency.Middleware(db, o)
	key := new(exchangeKey)
	return func(c *gin.Context) {
		if x, ok := c.Request.Context().Value(key).(*exchange); ok && x.c == c && x.isRedirected() {
			x.resume()
			return
		}
		if httpchain.IsSafe(c.Request.Method) || c.FullPath() == "" {
			c.Next()
			return
		}
		x := &exchange{c: c, key: key, outerErrors: len(c.Errors)}
		defer x.abortIfUnfinished()
		if c.Writer.Written() {
			logFailure(c, o, httpchain.ErrResponded)
			return
		}
		chain := &httpchain.Chain{Route: c.FullPath(), Serve: x.run}
		defer x.failIfPanicking()
		middleware(chain).ServeHTTP(c.Writer, requestOf(c))
		x.hasReturned = true
		if errors.Is(chain.Failure, errNoResponse) { // without gin's Logger, nobody would see it
			logFailure(c, o, chain.Failure)
		}
		x.respond(chain.Failure)
	}
}

func logFailure(c *gin.Context, o idempotency.Options, err error) {
	logging.Redacted(o.Logger).WarnContext(c.Request.Context(), "idempotency: a request failed",
		"handler", c.Request.Method+" "+c.FullPath(), "error", err)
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
