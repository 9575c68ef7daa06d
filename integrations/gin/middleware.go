package csgin

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net/http"
	"sync/atomic"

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

// An exchange is one request. Its handlers run at most once.
type exchange struct {
	c           *gin.Context
	key         *exchangeKey
	outerErrors int     // in c.Errors before the run
	outerKeys   int     // in c before the handlers
	writer      *writer // of the run
	hasFinished bool    // the handlers have run and returned
	failure     error   // of the run
	hasReturned bool    // the middleware has returned, without a panic

	// These are about the handlers that HandleContext has led to. Only [exchange.resume] can set them.
	isResumed   atomic.Bool
	isAborted   bool
	hasPanicked bool
}

// An exchangeKey finds the exchange of one middleware in a request's context. It has a size, so that each
// has its own address.
type exchangeKey struct{ _ byte }

var (
	errPanicked  = errors.New("csgin: a handler has panicked")
	errRecovered = errors.New("csgin: a handler has panicked after HandleContext")
)

// run runs the rest of the chain with the writer and the request of the transaction.
func (x *exchange) run(w http.ResponseWriter, r *http.Request) error {
	c := x.c
	outerWriter := c.Writer
	outerRequest := c.Request
	defer func() {
		c.Writer = outerWriter
		c.Request = outerRequest
		c.Delete(string(httpchain.RunKey))
		c.Delete(httpchain.DataSubjectKey)
	}()
	x.writer = newWriter(r.Context(), w, outerWriter.Status())
	r.Pattern = c.FullPath() // for the log
	c.Writer = x.writer
	c.Request = r
	*r = *r.WithContext(context.WithValue(r.Context(), x.key, x)) // in place: the middleware removes the uploads of r
	x.shareRun()
	conn, err := interpose(c, x.writer, x.isRedirected)
	if err != nil {
		return errors.Join(errNoResponse, err)
	}
	defer conn.remove()

	x.failure = errPanicked // until the handlers return
	c.Next()
	x.hasFinished = true
	x.failure = x.outcome(conn)
	return x.failure
}

// shareRun puts the run and its data subject into c, for the handlers that follow.
func (x *exchange) shareRun() {
	x.c.Set(string(httpchain.RunKey), x.c.Request.Context().Value(httpchain.RunKey))
	x.c.Set(httpchain.DataSubjectKey, x.c.Request.Context().Value(httpchain.DataSubjectKey))
	x.outerKeys = countKeys(x.c)
}

// isRedirected reports whether a handler has called HandleContext, which empties c.
func (x *exchange) isRedirected() bool {
	_, hasRun := x.c.Get(string(httpchain.RunKey))
	return !hasRun || x.isResumed.Load()
}

// resume runs the rest of a chain that HandleContext has led to the middleware again.
func (x *exchange) resume() {
	x.isResumed.Store(true)
	x.shareRun()
	watchStatus(x.c, x.writer)
	x.hasPanicked = true // a recovery in this chain can't change a status that is written
	x.c.Next()
	x.hasPanicked = false
	x.isAborted = x.c.IsAborted() // HandleContext forgets it
	if x.c.Writer.Written() {     // by a handler: HandleContext has not written its own 200 yet
		x.writer.hasStatus = true
	}
}

// outcome completes the response after the handlers, or returns why they have failed.
func (x *exchange) outcome(conn *connection) error {
	c := x.c
	if conn.guard.IsBypassed() {
		return httpchain.ErrBypassed
	}
	if !x.isRedirected() {
		attached := c.Errors[min(x.outerErrors, len(c.Errors)):]
		return x.writer.finish(attached, c.IsAborted(), countKeys(c) > x.outerKeys)
	}
	x.outerErrors = 0
	if !x.isResumed.Load() {
		x.outerKeys = 0
	}
	if x.hasPanicked {
		return errRecovered
	}
	mayHaveAborted := x.isAborted || conn.wasAborted || len(c.Errors) > 0 // as after half a body
	return x.writer.finish(c.Errors, mayHaveAborted, countKeys(c) > x.outerKeys)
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
	case errors.Is(failure, errNoResponse), errors.Is(failure, httpchain.ErrBypassed) && !c.Writer.Written(): // outer middleware must not turn it into a success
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

// failIfPanicking replaces gin's default status 200 while a panic unwinds. Deferred code of outer middleware, such as
// gin-contrib/gzip, can send that status before the recovery sets one. And gin's recovery sets none for a broken pipe,
// even that of another connection. The status is not sent here, so a recovery can still choose its own.
func (x *exchange) failIfPanicking() {
	if !x.hasReturned && !x.c.Writer.Written() {
		x.c.Status(http.StatusInternalServerError)
	}
}
