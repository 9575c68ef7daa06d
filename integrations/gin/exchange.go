package csgin

import (
	"context"
	"errors"
	"net/http"
	"sync/atomic"

	"github.com/countersign/countersign/internal/httpchain"
	"github.com/gin-gonic/gin"
)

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
