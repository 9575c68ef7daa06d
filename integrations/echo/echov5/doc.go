// Package csecho makes the handlers of echo v5 safe to retry, as [idempotency.Middleware] does for net/http.
//
// Start with [Idempotent], which is the middleware, and [Caller], which tells your clients apart:
//
//	customer := csecho.Caller(func(c *echo.Context) string { return c.Get("customer").(string) })
//	options := idempotency.Options{Caller: customer, On4xx: idempotency.RollBackRows}
//	e.Use(authenticate, csecho.Idempotent(db, options))
//	e.POST("/orders", func(c *echo.Context) error {
//		tx := idempotency.Tx[*postgres.Tx](c.Request().Context())
//		return placeOrder(c, tx)
//	})
//
// The guide is docs/guides/http.md.
package csecho
