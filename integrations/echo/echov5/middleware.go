package csecho

import (
	"cmp"
	"errors"
	"net/http"

	"github.com/countersign/countersign/idempotency"
	"github.com/countersign/countersign/integrations/echo/internal/callstack"
	"github.com/countersign/countersign/internal/httpchain"
	"github.com/countersign/countersign/once"
	"github.com/labstack/echo/v5"
)

// Idempotent runs the handlers behind it in a transaction, once for each Idempotency-Key. It has the
// rules and defaults of [idempotency.Middleware]. Pass c.Request().Context() to [idempotency.Tx] and
// [idempotency.Rollback].
//
// An error that a handler returns rolls the transaction back, whatever its status. Nothing is stored. The
// error reaches outer middleware and your HTTPErrorHandler as it is. A success that the handler has
// written before is dropped. A response that a handler has left to the HTTPErrorHandler rolls back, too.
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
		return func(c *echo.Context) error {
			request := c.Request()
			response := c.Response()
			if httpchain.PassesThrough(request, c.Path()) {
				return next(c)
			}
			outer, _ := echo.UnwrapResponse(response) // nil if outer middleware hides it
			if outer != nil && outer.Committed {
				return httpchain.ErrResponded
			}
			chain := &httpchain.Chain{Route: c.Path(), CanRepeat: true, Serve: func(w http.ResponseWriter, r *http.Request) error {
				defer c.SetRequest(request)
				defer c.SetResponse(response)
				own := echo.NewResponse(w, c.Logger())
				own.Status = http.StatusOK
				var handled error
				note := func() {
					if callstack.Has(c.Echo().HTTPErrorHandler) {
						handled = httpchain.ErrHandled
					}
				}
				own.Before(note)
				own.After(note) // an error handler that adds to a body
				c.SetRequest(r)
				c.SetResponse(own)
				return guarded(outer, func() error {
					returned := next(c)
					return cmp.Or(returned, handled)
				})
			}}
			middleware(chain).ServeHTTP(response, httpchain.WithFramework(request, c))
			hasResponded := outer != nil && outer.Committed
			if hasResponded && errors.Is(chain.Failure, httpchain.ErrHandled) {
				return nil
			}
			return chain.Failure
		}
	}
}

// guarded calls run, and fails if that writes to the response of outer middleware.
func guarded(outer *echo.Response, run func() error) error {
	if outer == nil {
		return run()
	}
	before := *outer
	guard := &httpchain.Guard{ResponseWriter: outer.ResponseWriter}
	outer.ResponseWriter = guard
	defer func() {
		outer.ResponseWriter = before.ResponseWriter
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
// put into the *echo.Context.
func Caller(caller func(c *echo.Context) string) func(*http.Request) string {
	return httpchain.Caller(caller)
}
