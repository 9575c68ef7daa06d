package csecho_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"

	"github.com/countersign/countersign/idempotency"
	csecho "github.com/countersign/countersign/integrations/echo"
	"github.com/countersign/countersign/store/memory"
	"github.com/labstack/echo/v4"
	"github.com/labstack/echo/v4/middleware"
)

// The retry gets the first response. The error of the last request rolls its job back.
func ExampleIdempotent() {
	db := memory.New()
	authenticate := middleware.BasicAuth(func(name, password string, c echo.Context) (bool, error) {
		c.Set("customer", name)
		return password == "secret", nil
	})

	e := echo.New()
	customer := csecho.Caller(func(c echo.Context) string { return c.Get("customer").(string) })
	options := idempotency.Options{Caller: customer, On4xx: idempotency.RollBackRows}
	e.Use(middleware.Recover(), authenticate, csecho.Idempotent(db, options))
	e.POST("/orders/:id/invoice", func(c echo.Context) error {
		ctx := c.Request().Context()
		tx := idempotency.Tx[*memory.Tx](ctx)
		if err := tx.Record(ctx, "send-invoice", c.Param("id"), c.Get("customer")); err != nil {
			return err
		}
		if c.Param("id") != "42" {
			return echo.ErrNotFound // rolls back
		}
		return c.NoContent(http.StatusAccepted)
	})

	for _, order := range []string{"42", "42", "43"} {
		r := httptest.NewRequest(http.MethodPost, "/orders/"+order+"/invoice", nil)
		r.SetBasicAuth("alice", "secret")
		r.Header.Set("Idempotency-Key", "key-"+order)
		w := httptest.NewRecorder()
		e.ServeHTTP(w, r)
		fmt.Println(w.Code, "replayed:", w.Header().Get("Idempotent-Replayed") == "true")
	}
	// Output:
	// 202 replayed: false
	// 202 replayed: true
	// 404 replayed: false
}
