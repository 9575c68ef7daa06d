package csgin_test

import (
	"context"
	"net/http"
	"testing"

	"github.com/countersign/countersign/idempotency"
	csgin "github.com/countersign/countersign/integrations/gin"
	"github.com/countersign/countersign/internal/testing/routers"
	"github.com/gin-gonic/gin"
	"github.com/stretchr/testify/assert"
)

// wrapWriter hides gin's own writer, as middleware for compression does.
func wrapWriter(c *gin.Context) { c.Writer = struct{ gin.ResponseWriter }{c.Writer} }

// redirecting serves POST /orders/:id with the handler of another route. It has the middleware on both, or on the first.
func redirecting(t *testing.T, shop routers.Shop, isOnBoth bool, handle gin.HandlerFunc) *gin.Engine {
	engine := gin.New()
	engine.Use(recovery, wrapWriter, func(c *gin.Context) { c.Set("user", "ann") })
	idempotent := csgin.Idempotent(shop.DB, routers.Quiet)
	if isOnBoth {
		engine.Use(idempotent)
		idempotent = nil
	}
	engine.POST("/orders/:id", idempotent, func(c *gin.Context) {
		c.Request.URL.Path = "/v2/orders"
		engine.HandleContext(c)
	})
	engine.POST("/v2/orders", func(c *gin.Context) { assert.NoError(t, shop.Insert(c)) }, handle)
	return engine
}

func TestHandleContextStaysInTheTransaction(t *testing.T) {
	kept := func(response string) routers.Outcome {
		return routers.Outcome{Response: response, IsStored: true, Orders: 1}
	}
	for name, c := range map[string]struct {
		handle gin.HandlerFunc
		want   routers.Outcome
	}{
		"201":                {func(c *gin.Context) { c.String(201, "created") }, kept("201 created")},
		"200":                {func(c *gin.Context) { c.String(200, "ok") }, kept("200 ok")},
		"status":             {func(c *gin.Context) { c.Status(204) }, kept("204")},
		"500":                {func(c *gin.Context) { c.String(500, "half-way") }, routers.Outcome{Response: "500 half-way"}},
		"error":              {func(c *gin.Context) { _ = c.Error(errMine) }, routers.Outcome{Response: "500"}},
		"error, 402":         {func(c *gin.Context) { _ = c.AbortWithError(402, errMine) }, routers.Outcome{Response: "402"}},
		"half a body":        {func(c *gin.Context) { c.String(201, "half"); c.JSON(201, make(chan int)) }, routers.Outcome{Response: "500"}},
		"result in c":        {func(c *gin.Context) { c.Set("result", 1) }, routers.Outcome{Response: "500"}},
		"panic":              {func(*gin.Context) { panic("bug") }, routers.Outcome{Response: "500"}},
		"abort":              {func(c *gin.Context) { c.Abort() }, routers.Outcome{Response: "500"}},
		"abort with 204":     {func(c *gin.Context) { c.AbortWithStatus(204) }, kept("204")},
		"abort with a body":  {func(c *gin.Context) { c.AbortWithStatusJSON(200, 1) }, kept("200 1")},
		"second status":      {func(c *gin.Context) { c.Status(500); c.Status(202) }, kept("202")},
		"late 404":           {func(c *gin.Context) { c.String(200, "ok"); c.Status(404) }, kept("200 ok")},
		"late 500":           {func(c *gin.Context) { c.String(200, "half"); c.AbortWithStatus(500) }, routers.Outcome{Response: "503…"}},
		"500 after a flush":  {func(c *gin.Context) { c.Writer.WriteHeaderNow(); c.Status(500) }, routers.Outcome{Response: "503…"}},
		"panic after a body": {func(c *gin.Context) { c.String(201, "created"); panic("bug") }, routers.Outcome{Response: "50…"}},
		"rollback":           {func(c *gin.Context) { idempotency.Rollback(c); c.String(402, "pay") }, routers.Outcome{Response: "402 pay", IsStored: true}},
	} {
		t.Run(name, func(t *testing.T) {
			for _, isOnBoth := range []bool{false, true} {
				shop := routers.NewShop(t)
				shop.Expect(t, redirecting(t, shop, isOnBoth, c.handle), c.want)
			}
		})
	}
	shop := routers.NewShop(t)
	shop.Expect(t, redirecting(t, shop, true, func(c *gin.Context) {
		c.String(http.StatusCreated, "created")
		panic("bug")
	}), routers.Outcome{Response: "500"})
}

type countingWriter struct{ gin.ResponseWriter }

func TestWrapperKeepsItsTypeAfterHandleContext(t *testing.T) {
	shop := routers.NewShop(t)
	shop.Expect(t, redirecting(t, shop, false, func(c *gin.Context) {
		c.Writer = &countingWriter{c.Writer}
		c.String(http.StatusCreated, "half")
		assert.IsType(t, &countingWriter{}, c.Writer)
		c.Status(http.StatusInternalServerError)
	}), routers.Outcome{Response: "503…"})
}

func TestRollbackOfPGXAfterHandleContext(t *testing.T) {
	for _, isOnBoth := range []bool{false, true} {
		routers.RunPGXRollback(t, func(db routers.Database, handle func(context.Context, func(int))) http.Handler {
			engine := gin.New()
			idempotent := csgin.Idempotent(db, routers.Committing)
			engine.POST("/orders/:id", idempotent, func(c *gin.Context) {
				c.Request.URL.Path = "/v2/orders"
				engine.HandleContext(c)
			})
			if isOnBoth {
				engine.Use(idempotent)
			}
			engine.POST("/v2/orders", func(c *gin.Context) { handle(c, c.Status) })
			return engine
		})
	}
}

func TestHandleContextSendsNothingBeforeTheCommit(t *testing.T) {
	shop := routers.NewShop(t)
	conflicting := shop
	conflicting.DB = routers.Conflicting{Database: shop.DB}
	engine := redirecting(t, conflicting, false, func(c *gin.Context) {
		c.Header("Location", "/orders/1")
		c.String(http.StatusCreated, "created")
		c.Writer.Flush()
	})
	shop.Expect(t, engine, routers.Outcome{Response: "503 {…"})
	assert.Empty(t, routers.Post(engine, "/orders/1").Header().Get("Location"))
}

func TestResponsePastTheMiddlewareCommitsNothing(t *testing.T) {
	for status, want := range map[int]string{http.StatusCreated: "500", http.StatusRequestTimeout: "408 past"} {
		shop := routers.NewShop(t)
		var outer gin.ResponseWriter
		shop.Expect(t, route(func(c *gin.Context) { outer = c.Writer }, csgin.Idempotent(shop.DB, routers.Quiet), func(c *gin.Context) {
			assert.NoError(t, shop.Insert(c))
			c.Writer = outer
			c.String(status, "past")
		}), routers.Outcome{Response: want})
	}
}

func TestHandlersDoNotRunAfterAResponse(t *testing.T) {
	shop := routers.NewShop(t)
	forgetsAbort := func(c *gin.Context) { c.String(http.StatusForbidden, "no") }
	shop.Expect(t, route(forgetsAbort, csgin.Idempotent(shop.DB, routers.Quiet), func(*gin.Context) {
		t.Error("the handler has run")
	}), routers.Outcome{Response: "403 no"})
}

func TestWriterAfterHandleContext(t *testing.T) {
	routers.RunWriter(t, func(db routers.Database, o idempotency.Options, handle http.HandlerFunc) http.Handler {
		engine := gin.New()
		engine.Use(csgin.Idempotent(db, o))
		engine.POST("/orders/:id", func(c *gin.Context) {
			c.Request.URL.Path = "/v2/orders"
			engine.HandleContext(c)
		})
		engine.POST("/v2/orders", gin.WrapF(handle))
		return engine
	})
}
