// Package csecho makes the handlers of echo v5 safe to retry, as [idempotency.Middleware] does for
// net/http. The guide is docs/http.md.
package csecho

import (
	"net/http"

	"github.com/countersign/countersign/idempotency"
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
// written before is dropped.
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
			chain := &httpchain.Chain{Route: c.Path(), CanRepeat: true, Serve: func(w http.ResponseWriter, r *http.Request) error {
				defer c.SetRequest(request)
				defer c.SetResponse(response)
				own := echo.NewResponse(w, c.Logger())
				own.Status = http.StatusOK
				c.SetRequest(r)
				c.SetResponse(own)
				return next(c)
			}}
			middleware(chain).ServeHTTP(response, httpchain.WithFramework(request, c))
			return chain.Failure
		}
	}
}

// Caller returns a function for [idempotency.Options].Caller that can read what your authentication has
// put into the *echo.Context.
func Caller(caller func(c *echo.Context) string) func(*http.Request) string {
	return httpchain.Caller(caller)
}
