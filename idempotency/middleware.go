package idempotency

import (
	"errors"
	"net/http"
	"reflect"

	"github.com/countersign/countersign/internal/httpchain"
	"github.com/countersign/countersign/once"
)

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
//   - 408, 425 and 429 are not final under [CommitRows] either.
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
	if o.RetryStatuses == nil {
		o.RetryStatuses = defaultRetryStatuses
	}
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
