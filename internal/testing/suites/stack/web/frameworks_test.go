package web_test

import (
	"io"
	"net/http"
	"testing"

	"github.com/countersign/countersign/idempotency"
	csgin "github.com/countersign/countersign/integrations/gin"
	"github.com/countersign/countersign/internal/testing/routers"
	"github.com/gin-contrib/gzip"
	"github.com/gin-gonic/gin"
	"github.com/gofiber/fiber/v3"
	"github.com/gofiber/fiber/v3/middleware/adaptor"
	"github.com/stretchr/testify/assert"
)

func TestGinBehindGzip(t *testing.T) {
	gin.SetMode(gin.ReleaseMode)
	for name, c := range map[string]struct {
		handle gin.HandlerFunc
		want   routers.Outcome
	}{
		"panic": {func(*gin.Context) { panic("bug") }, routers.Outcome{Response: "500"}},
		"error": {func(c *gin.Context) { _ = c.Error(io.EOF) }, routers.Outcome{Response: "500"}},
		// gzip holds a short body back, so after a replay nothing seems to be written, as after a panic.
		"success": {func(c *gin.Context) { c.String(http.StatusCreated, "ok") }, routers.Outcome{Response: "201 ok", IsStored: true, Orders: 1}},
	} {
		t.Run(name, func(t *testing.T) {
			shop := routers.NewShop(t)
			engine := gin.New()
			engine.Use(gin.RecoveryWithWriter(io.Discard), gzip.Gzip(gzip.DefaultCompression, gzip.WithMinLength(100)))
			engine.Use(csgin.Idempotent(shop.DB, routers.Quiet))
			engine.POST("/orders/:id", func(c *gin.Context) { assert.NoError(t, shop.Insert(c)) }, c.handle)
			shop.Expect(t, routers.AcceptingGzip(engine), c.want)
		})
	}
}

func TestMiddlewareAdapterOfFiberIsRefused(t *testing.T) {
	shop := routers.NewShop(t)
	app := fiber.New()
	app.Use(adaptor.HTTPMiddleware(idempotency.Middleware(shop.DB, routers.Coded)))
	app.Post("/orders/:id", func(fiber.Ctx) error {
		t.Error("the handler has run")
		return nil
	})
	shop.Expect(t, adaptor.FiberApp(app), routers.Outcome{Response: "500 failed"})
}

func TestHandlerThatIsMountedInFiberWorks(t *testing.T) {
	shop := routers.NewShop(t)
	app := fiber.New()
	app.Post("/orders/:id", adaptor.HTTPHandler(idempotency.Middleware(shop.DB, routers.Quiet)(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		assert.NoError(t, shop.Insert(r.Context()))
		w.WriteHeader(http.StatusCreated)
	}))))
	shop.Expect(t, adaptor.FiberApp(app), routers.Outcome{Response: "201", IsStored: true, Orders: 1})
}

func TestMiddlewareAroundFiberIsNotRefused(t *testing.T) {
	shop := routers.NewShop(t)
	app := fiber.New()
	app.Post("/orders/:id", func(c fiber.Ctx) error { return c.Status(http.StatusCreated).SendString("ok") })
	shop.Expect(t, idempotency.Middleware(shop.DB, routers.Quiet)(adaptor.FiberApp(app)), routers.Outcome{Response: "201 ok", IsStored: true})
}
