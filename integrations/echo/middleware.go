// Package csecho makes the handlers of echo v4 safe to retry, as [idempotency.Middleware] does for
// net/http. For echo v5, import [github.com/countersign/countersign/integrations/echo/echov5]. The
// guide is docs/http.md.
package csecho

import (
	"cmp"
	"net/http"
	"reflect"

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
// status. Nothing is stored. The error reaches outer middleware and your HTTPErrorHandler as it is. A
// success that the handler has written before is dropped.
//
// If the transaction must run again, as after a deadlock, so do the handlers. What they have stored with
// c.Set stays.
func Idempotent[T once.Tx](db once.Database[T], o idempotency.Options) echo.MiddlewareFunc {
	middleware := idempotency.Middleware(db, o)
	plainContext := reflect.TypeOf(echo.New().NewContext(nil, nil))
	return func(next echo.HandlerFunc) echo.HandlerFunc {
		return func(c echo.Context) error {
			request := c.Request()
			response := c.Response()
			if httpchain.PassesThrough(request, c.Path()) {
				return next(c)
			}
			// Handlers assert the type of a custom context. So does the router, if it has not run yet.
			canWatch := reflect.TypeOf(c) == plainContext && c.Path() != ""
			var returned error
			chain := &httpchain.Chain{Route: c.Path(), CanRepeat: true, Serve: func(w http.ResponseWriter, r *http.Request) error {
				defer c.SetRequest(request)
				defer c.SetResponse(response)
				r.Pattern = c.Path() // for the log
				c.SetRequest(r)
				c.SetResponse(echo.NewResponse(w, c.Echo()))
				c.Response().Status = response.Status

				if !canWatch {
					returned = next(c)
					return returned
				}
				watched := &watchedContext{Context: c}
				returned = next(watched)
				return cmp.Or(returned, watched.err)
			}}
			middleware(chain).ServeHTTP(response, httpchain.WithFramework(request, c))
			if response.Committed && returned == nil { // c.Error has responded
				return nil
			}
			return chain.Failure
		}
	}
}

// A watchedContext notices c.Error, after which handlers and echo's Recover return nil.
type watchedContext struct {
	echo.Context
	err error
}

func (c *watchedContext) Error(err error) {
	c.err = err
	c.Context.Error(err)
}

// Caller returns a function for [idempotency.Options].Caller that can read what your authentication has
// put into the echo.Context.
func Caller(caller func(c echo.Context) string) func(*http.Request) string {
	return httpchain.Caller(caller)
}
