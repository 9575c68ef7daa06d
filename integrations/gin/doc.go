// Package csgin makes the handlers of gin safe to retry, as [idempotency.Middleware] does for net/http.
//
// Start with [Idempotent], which is the middleware, and [Caller], which tells your clients apart:
//
//	customer := csgin.Caller(func(c *gin.Context) string { return c.GetString("customer") })
//	options := idempotency.Options{Caller: customer, On4xx: idempotency.RollBackRows}
//	router.Use(authenticate, csgin.Idempotent(db, options))
//	router.POST("/orders", func(c *gin.Context) {
//		tx := idempotency.Tx[*postgres.Tx](c.Request.Context())
//		placeOrder(c, tx)
//	})
//
// The guide is docs/guides/http.md.
package csgin
