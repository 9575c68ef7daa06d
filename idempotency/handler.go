package idempotency

import (
	"errors"
	"net/http"
	"reflect"
	"runtime"
	"strings"
	"sync"

	"github.com/countersign/countersign/internal/httpchain"
	"github.com/countersign/countersign/once"
)

// Handler returns an [http.Handler] that runs handle once for each Idempotency-Key. If o lacks Caller or On4xx,
// it panics with a [*github.com/countersign/countersign.MalformedError].
//
// handle writes its rows with tx: tx.SQL on SQLite, tx.PGX on Postgres, or with r.Context() on
// MongoDB. What it returns and the status of its response decide what is kept:
//
//   - nil, and a status below 400: the rows and the response are committed, and every retry gets
//     this response. The exception is a 307 or 308 that only corrects the slashes of the path: the
//     client needs its key for the next URL.
//   - nil, and a status from 400 to 499: every retry gets this response, and [Options].On4xx decides
//     about the rows. [RowPolicy] has the exceptions.
//   - nil, and 408, 425 or 429 ([Options].RetryStatuses): everything is rolled back, the client gets
//     your response, and a retry runs handle again.
//   - [once.Refuse]: the rows are rolled back. The refusal is stored, and every retry gets status
//     409 with the error's text.
//   - Any other error, a status of 500 or more, or a panic: everything is rolled back, and a retry
//     runs handle again. The client gets your response if its status is 500 or more, and otherwise
//     status 503. It does not get the error's text, which is logged.
//
// handle can run again, for example after a deadlock. Each run gets the whole body and an empty
// response, and only one run is committed. The response is sent after the commit, so Flush and
// Hijack are not available. Its body can have about 750 KiB: it is stored as JSON, of at most
// [once.MaxAnswerBytes]. A larger response is rolled back, and the client gets status 500, whatever handle
// does when Write fails. Responses that are not stored, such as a 500, have no limit.
//
// SetWriteDeadline of [http.ResponseController] works. SetReadDeadline is not supported, because the body
// has been read already.
//
// A replayed response has the header "Idempotent-Replayed: true". It has no Set-Cookie, because
// cookies are secrets and are not stored, and none of the headers that belong to one connection.
//
// While a request is handled, others with its key get status 409. If another process handles it,
// they wait for its response instead, and get status 503 if the store's busy timeout ends first.
//
// Middleware may parse the request's form first. If it reads the body in another way, it must put it
// back: see the package's documentation. If handle parses a multipart form, the temporary files are
// removed when it returns.
func Handler[T once.Tx](db once.Database[T], handle func(w http.ResponseWriter, r *http.Request, tx T) error, o Options) http.Handler {
	if handle == nil {
		handle = func(w http.ResponseWriter, _ *http.Request, _ T) error {
			w.WriteHeader(http.StatusInternalServerError)
			return &once.UsageError{Reason: "the handler function is nil"}
		}
	}
	s := newService(db, o)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		x := exchange[T]{service: s, w: w, r: r, handle: handle}
		x.serve()
	})
}

// A service is what the requests of one [Handler] or [Middleware] share.
type service[T once.Tx] struct {
	db     once.Database[T]
	o      Options
	inUse  sync.Map // the messages that are being handled, as messageID
	names  sync.Map // the first names of the routes, by the id under which they are stored
	warned sync.Map // the patterns of the routes that have not used their transaction
}

// newService panics if a required option is missing, so that the program does not start.
func newService[T once.Tx](db once.Database[T], o Options) *service[T] {
	if err := o.check(); err != nil {
		panic(err)
	}
	return &service[T]{db: db, o: o.withDefaults()}
}

// Middleware runs the handlers behind it in a transaction, once for each Idempotency-Key. It is
// [Handler] for handlers that you already have, with net/http, chi and routers like them. They get the
// transaction from [Tx], or on MongoDB write with the request's context. Put it after the middleware
// that authenticates, compresses, or recovers from panics. Like Handler, it panics if o lacks Caller or On4xx.
//
// Requests with a safe method (GET, HEAD, OPTIONS, TRACE, QUERY) pass through, without a transaction.
// For the others, the response decides what is kept:
//
//   - A status below 400: the rows and the response are committed, and every retry gets this response.
//   - A status from 400 to 499: every retry gets this response, and [Options].On4xx decides about the rows.
//   - 408, 425 and 429 ([Options].RetryStatuses), a status of 500 or more, or a panic: everything is
//     rolled back, and a retry runs the handlers again. A status of 500 or more counts even after the
//     response has begun with a success. The client then gets status 503.
//   - 307 or 308, if the handlers have not asked for the transaction or only the path's slashes are
//     corrected: everything is rolled back, and the key stays free for the next URL.
//
// A call of gRPC, gRPC-Web or Connect counts with the status of its code: see the package's documentation.
//
// It differs from Handler in these ways, too:
//
//   - The handlers see the response headers that outer middleware has set. Only their changes are stored.
//   - They can call Flush, but nothing is sent before the commit.
//   - If a route succeeds without using its transaction, a warning is logged once.
//
// If the transaction must run again, as after a conflict, so do the handlers. chi can't repeat its
// routing, which comes after the middleware of a router's Use. Then nothing is stored, and the client gets
// status 503. With and Group don't have this limit.
//
// gin and echo need the modules integrations/gin and integrations/echo, because their handlers can
// fail without telling an [http.ResponseWriter]. Inside them, Middleware responds with status 500. So it
// does if a route has it twice, or has it around a Handler, and if you pass it to adaptor.HTTPMiddleware of
// Fiber. In Fiber, wrap an [http.Handler], and mount the result with adaptor.HTTPHandler.
func Middleware[T once.Tx](db once.Database[T], o Options) func(http.Handler) http.Handler {
	s := newService(db, o)
	return func(next http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { s.serveNext(w, r, next) })
	}
}

var redirectType = reflect.TypeOf(http.RedirectHandler("/", http.StatusTemporaryRedirect))

func (s *service[T]) serveNext(w http.ResponseWriter, r *http.Request, next http.Handler) {
	x := exchange[T]{service: s, w: w, r: r}
	if next == nil {
		x.refuseSetup(errors.New("the next handler is nil"))
		return
	}
	if httpchain.IsSafe(r.Method) {
		next.ServeHTTP(w, r)
		return
	}
	if mux, ok := next.(*http.ServeMux); ok {
		handler, pattern := mux.Handler(r)
		if pattern == "" || reflect.TypeOf(handler) == redirectType { // a 404 or 405, or the key is needed for the next URL
			mux.ServeHTTP(w, r)
			return
		}
		r.Pattern = pattern // as the mux is about to do, so that the keys are those of a Handler on this route
	}
	chain, isNative := next.(*httpchain.Chain)
	switch {
	case isNative:
		x.hasFramework = true
	case isOfFramework(w):
		x.refuseSetup(errInsideFramework)
		return
	case isFiberAdapter(next):
		x.refuseSetup(errFiberAdapter)
		return
	default:
		chain = &httpchain.Chain{CanRepeat: true, Serve: func(w http.ResponseWriter, r *http.Request) error {
			next.ServeHTTP(w, r)
			return nil
		}}
	}
	x.chain = chain
	x.handle = func(w http.ResponseWriter, r *http.Request, _ T) error { return chain.Serve(w, r) }
	x.serve()
}

// Frameworks have adapters for the middleware of net/http. Those hide the outcome of the handlers from [Middleware], so
// a failure would be stored as an empty 200.

var (
	errInsideFramework = errors.New("inside gin or echo, use the module integrations/gin or integrations/echo in place of Middleware")
	errFiberAdapter    = errors.New("adaptor.HTTPMiddleware of Fiber runs the handlers after Middleware has returned: " +
		"wrap an http.Handler with Middleware, and mount it with adaptor.HTTPHandler")
)

// isOfFramework reports whether w is the writer of gin or echo.
func isOfFramework(w http.ResponseWriter) bool {
	switch w.(type) {
	case interface{ WriteHeaderNow() }, interface {
		Before(func())
		After(func())
	}:
		return true
	}
	return false
}

// isFiberAdapter reports whether next is the function that Fiber's adaptor.HTTPMiddleware passes in place of the
// handlers. The request can't tell: it is the same for a wrapped handler that is mounted in Fiber, which works.
func isFiberAdapter(next http.Handler) bool {
	handle, _ := next.(http.HandlerFunc)
	if handle == nil {
		return false
	}
	function := runtime.FuncForPC(reflect.ValueOf(handle).Pointer())
	if !strings.Contains(function.Name(), ".HTTPMiddleware.") {
		return false
	}
	file, _ := function.FileLine(function.Entry()) // after inlining, the name has the package of the caller
	return strings.Contains(file, "github.com/gofiber/")
}
