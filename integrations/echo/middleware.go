package csecho

import (
	"cmp"
	"net/http"

	"github.com/countersign/countersign/idempotency"
	"github.com/countersign/countersign/internal/httpchain"
	"github.com/countersign/countersign/once"
	"github.com/labstack/echo/v4"
)

// Idempotent runs the handlers behind it in a transaction, once for each Idempotency-Key. It has the
// rules and defaults of [idempotency.Middleware]. Pass c.Request().Context() to [idempotency.Tx] and
// [idempotency.Rollback].
//
// An error that a handler returns, or passes to c.Error, rolls the transaction back, whatever its
// status. That holds for a custom context, too. Nothing is stored. The error reaches outer middleware and
// your HTTPErrorHandler as it is. A success that the handler has written before is dropped.
//
// To keep your rows, such as a count of failed logins, call [idempotency.KeepRows], write the error response and
// return nil. Don't use echo.WrapMiddleware with [idempotency.Middleware] instead, because that hides your handlers'
// errors.
//
// Nothing is committed if a response is written to the writer of outer middleware. If that has responded
// before, the handlers don't run.
//
// If the transaction must run again, as after a deadlock, so do the handlers. What they have stored with
// c.Set stays.
func Idempotent[T once.Tx](db once.Database[T], o idempotency.Options) echo.MiddlewareFunc {
	middleware := idempotency.Middleware(db, o)
	return func(next echo.HandlerFunc) echo.HandlerFunc {
		return func(c echo.Context) error {
			request := c.Request()
			response := c.Response()
			if httpchain.PassesThrough(request, c.Path()) {
				return next(c)
			}
			if response.Committed {
				return httpchain.ErrResponded
			}
			isRouted := c.Path() != ""
			var returned error
			chain := &httpchain.Chain{Route: c.Path(), CanRepeat: true, Serve: func(w http.ResponseWriter, r *http.Request) error {
				defer c.SetRequest(request)
				defer c.SetResponse(response)
				r.Pattern = c.Path() // for the log
				c.SetRequest(r)
				c.SetResponse(echo.NewResponse(w, c.Echo()))
				c.Response().Status = response.Status
				return guarded(response, func() error {
					var handled error
					handled, returned = runWatched(c, next, isRouted)
					return cmp.Or(returned, handled)
				})
			}}
			middleware(chain).ServeHTTP(response, httpchain.WithFramework(request, c))
			if response.Committed && returned == nil { // c.Error has responded
				return nil
			}
			return chain.Failure
		}
	}
}

// runWatched runs the handlers. It also returns the error that they have passed to the error handler themselves.
func runWatched(c echo.Context, next echo.HandlerFunc, isRouted bool) (handled, returned error) {
	var watched watchedContext
	note := func() { watched.noteErrorHandler(c.Echo()) } // for the calls that go past watched
	c.Response().Before(note)
	c.Response().After(note)
	inner := c
	if isRouted { // the router takes only echo's own context
		var undo func()
		inner, undo = watched.insertInto(c)
		defer undo()
	}
	returned = next(inner)
	return watched.err, returned
}

// guarded calls run, and fails if that writes to the response of outer middleware.
func guarded(outer *echo.Response, run func() error) error {
	before := *outer
	guard := &httpchain.Guard{ResponseWriter: outer.Writer}
	outer.Writer = guard
	defer func() {
		outer.Writer = before.Writer
		if guard.IsBypassed() && !guard.HasSent() {
			*outer = before
		}
	}()
	err := run()
	if guard.IsBypassed() {
		return httpchain.ErrBypassed
	}
	return err
}

// Caller returns a function for [idempotency.Options].Caller that can read what your authentication has
// put into the echo.Context.
func Caller(caller func(c echo.Context) string) func(*http.Request) string {
	return httpchain.Caller(caller)
}
