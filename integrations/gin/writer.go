package csgin

import (
	"bufio"
	"context"
	"errors"
	"net"
	"net/http"
	"reflect"
	"time"

	"github.com/countersign/countersign/internal/httpchain"
	"github.com/gin-gonic/gin"
)

// A writer is the [gin.ResponseWriter] of the handlers in the transaction. Like gin's own, it holds the
// status back until the body begins.
type writer struct {
	http.ResponseWriter // keeps the response until the commit

	ctx       context.Context
	status    int
	hasStatus bool  // a handler has set it
	size      int   // of the body; -1 until the status is written
	writeErr  error // the response is too large
}

var _ gin.ResponseWriter = (*writer)(nil)

func newWriter(ctx context.Context, w http.ResponseWriter, status int) *writer {
	return &writer{ResponseWriter: w, ctx: ctx, status: status, size: -1}
}

var errNoResponse = errors.New("csgin: the handlers have called Abort or Set, and have sent no response: " +
	"set a status, or put the middleware that responds after Idempotent")

// finish completes the response after the handlers, or returns why they have failed. Then outer
// middleware may still have to respond.
func (w *writer) finish(attached []*gin.Error, isAborted, hasSetKeys bool) error {
	if w.writeErr != nil {
		return w.writeErr
	}
	hasSucceeded := w.Written() && w.status < http.StatusBadRequest && !isAborted
	if len(attached) > 0 && !hasSucceeded {
		errs := make([]error, len(attached))
		for i, err := range attached {
			errs[i] = err
		}
		return errors.Join(errs...)
	}
	if (isAborted || hasSetKeys) && !w.hasStatus && !w.Written() {
		return errNoResponse
	}
	w.WriteHeaderNow()
	return nil
}

// failureStatus returns the status of a run that has failed.
func (w *writer) failureStatus() int {
	if w.status < http.StatusBadRequest {
		return http.StatusInternalServerError
	}
	return w.status
}

func (w *writer) WriteHeader(status int) {
	switch {
	case status <= 0: // as in c.JSON(-1, …)
	case w.Written():
		w.ResponseWriter.WriteHeader(status) // a late 500 rolls back
	default:
		w.status = status
		w.hasStatus = true
		if holder, ok := w.ResponseWriter.(httpchain.StatusHolder); ok {
			holder.HoldStatus()
		}
	}
}

func (w *writer) WriteHeaderNow() {
	if !w.Written() {
		w.size = 0
		w.ResponseWriter.WriteHeader(w.status)
	}
}

func (w *writer) Write(p []byte) (int, error) {
	w.WriteHeaderNow()
	n, err := w.ResponseWriter.Write(p)
	w.size += n
	if err != nil {
		w.writeErr = err
	}
	return n, err
}

func (w *writer) WriteString(s string) (int, error) { return w.Write([]byte(s)) }

func (w *writer) Status() int { return w.status }

func (w *writer) Size() int { return w.size }

func (w *writer) Written() bool { return w.size >= 0 }

func (w *writer) Flush() { w.WriteHeaderNow() }

func (w *writer) Pusher() http.Pusher { return nil }

func (w *writer) Hijack() (net.Conn, *bufio.ReadWriter, error) { return nil, nil, http.ErrNotSupported }

// SetWriteDeadline is for [http.ResponseController].
func (w *writer) SetWriteDeadline(deadline time.Time) error {
	return http.NewResponseController(w.ResponseWriter).SetWriteDeadline(deadline)
}

// CloseNotify is for c.Stream.
func (w *writer) CloseNotify() <-chan bool {
	closed := make(chan bool, 1)
	context.AfterFunc(w.ctx, func() { closed <- true })
	return closed
}

// A statusWatcher tells the transaction's writer each status that a handler sets after HandleContext. gin's own
// writer holds a status back, and drops one that comes after the body, such as the 500 of a recovery.
type statusWatcher struct {
	gin.ResponseWriter
	inner *writer // of the transaction
}

func (w *statusWatcher) WriteHeader(status int) {
	if w.Written() {
		w.inner.WriteHeaderNow()
		w.inner.WriteHeader(status)
		return
	}
	w.ResponseWriter.WriteHeader(status)
	if status == w.Status() { // a wrapper may have kept it, or changed it
		w.inner.WriteHeader(status)
	}
}

// SetWriteDeadline is for [http.ResponseController].
func (w *statusWatcher) SetWriteDeadline(deadline time.Time) error {
	return http.NewResponseController(w.ResponseWriter).SetWriteDeadline(deadline)
}

// maxWrappers ends the search in writers that refer to each other.
const maxWrappers = 32

// watchStatus puts a [statusWatcher] into c, unless it has one. It goes below the wrappers of middleware
// where it can, because that may assert the type of c.Writer.
func watchStatus(c *gin.Context, inner *writer) {
	place := &c.Writer
	for range maxWrappers {
		if _, isWatched := (*place).(*statusWatcher); isWatched || *place == gin.ResponseWriter(inner) {
			return
		}
		below := wrappedBy(*place)
		if below == nil {
			break
		}
		place = below
	}
	*place = &statusWatcher{ResponseWriter: *place, inner: inner}
}

// wrappedBy returns the field in which w embeds another writer of gin, or nil if it has none that can be set.
func wrappedBy(w gin.ResponseWriter) *gin.ResponseWriter {
	wrapper := reflect.Indirect(reflect.ValueOf(w))
	if wrapper.Kind() != reflect.Struct {
		return nil
	}
	for field, value := range wrapper.Fields() {
		if field.Anonymous && field.Type == reflect.TypeFor[gin.ResponseWriter]() && value.CanSet() && !value.IsNil() {
			place, _ := reflect.TypeAssert[*gin.ResponseWriter](value.Addr())
			return place
		}
	}
	return nil
}
