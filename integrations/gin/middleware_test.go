package csgin_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"syscall"
	"testing"

	"github.com/countersign/countersign/idempotency"
	csgin "github.com/countersign/countersign/integrations/gin"
	"github.com/countersign/countersign/internal/testing/routers"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/memory"
	"github.com/gin-gonic/gin"
	"github.com/stretchr/testify/assert"
)

func TestMain(m *testing.M) {
	gin.SetMode(gin.ReleaseMode)
	os.Exit(m.Run())
}

var (
	recovery = gin.RecoveryWithWriter(io.Discard)
	errMine  = errors.New("mine")
)

// route serves POST /orders/:id.
func route(handlers ...gin.HandlerFunc) *gin.Engine {
	engine := gin.New()
	engine.POST("/orders/:id", handlers...)
	return engine
}

// renderErrors is the usual way to respond to c.Error.
func renderErrors(c *gin.Context) {
	c.Next()
	if len(c.Errors) > 0 {
		c.String(-1, " error: %v", c.Errors.Last())
	}
}

func TestAcceptance(t *testing.T) {
	routers.Run(t, func(db routers.Database, place func(context.Context, string) (string, error)) http.Handler {
		return route(recovery, csgin.Idempotent(db, routers.Quiet), func(c *gin.Context) {
			answer, err := place(c.Request.Context(), c.Param("id"))
			if err != nil {
				_ = c.Error(err)
				return
			}
			c.String(http.StatusCreated, answer)
		})
	}, false)
}

func TestHandlersDecideWhatIsKept(t *testing.T) {
	kept := func(response string) routers.Outcome {
		return routers.Outcome{Response: response, IsStored: true, Orders: 1}
	}
	for name, c := range map[string]struct {
		handle gin.HandlerFunc
		want   routers.Outcome
	}{
		"path parameter":  {func(c *gin.Context) { c.JSON(201, c.Param("id")) }, kept(`201 "1"`)},
		"nothing":         {func(*gin.Context) {}, kept("200")},
		"status":          {func(c *gin.Context) { c.Status(204) }, kept("204")},
		"second status":   {func(c *gin.Context) { c.Status(500); c.Status(202) }, kept("202")},
		"status 500":      {func(c *gin.Context) { c.Status(500) }, routers.Outcome{Response: "500"}},
		"redirect":        {func(c *gin.Context) { c.Redirect(303, "/") }, kept("303")},
		"kept body":       {func(c *gin.Context) { _ = c.ShouldBindBodyWithJSON(new(any)) }, kept("200")},
		"abort with 404":  {func(c *gin.Context) { c.AbortWithStatusJSON(404, "no") }, routers.Outcome{Response: `404 "no"`, IsStored: true}},
		"abort with 200":  {func(c *gin.Context) { c.Status(200); c.Abort() }, kept("200")},
		"abort with 429":  {func(c *gin.Context) { c.AbortWithStatus(429) }, routers.Outcome{Response: "429"}},
		"abort":           {func(c *gin.Context) { c.Abort() }, routers.Outcome{Response: "500  error: csgin: the handlers have…"}},
		"error":           {func(c *gin.Context) { _ = c.Error(errMine) }, routers.Outcome{Response: "500  error: mine"}},
		"error, 204":      {func(c *gin.Context) { c.Status(204); _ = c.Error(errMine) }, routers.Outcome{Response: "500  error: mine"}},
		"error, 404":      {func(c *gin.Context) { c.Status(404); _ = c.Error(errMine) }, routers.Outcome{Response: "404  error: mine"}},
		"error and body":  {func(c *gin.Context) { _ = c.Error(errMine); c.String(400, "no") }, routers.Outcome{Response: "400 no error: mine"}},
		"abort and error": {func(c *gin.Context) { _ = c.AbortWithError(403, errMine) }, routers.Outcome{Response: "403  error: mine"}},
		"bind":            {func(c *gin.Context) { _ = c.BindJSON(new(int)) }, routers.Outcome{Response: "400  error: json…"}},
		"failed render":   {func(c *gin.Context) { c.JSON(201, make(chan int)) }, routers.Outcome{Response: "500  error: json…"}},
		"half a body":     {func(c *gin.Context) { c.String(201, "half"); c.JSON(201, make(chan int)) }, routers.Outcome{Response: "500  error: json…"}},
		"error for a log": {func(c *gin.Context) { _ = c.Error(errMine); c.String(201, "ok") }, kept("201 ok…")},
		"refusal": {func(c *gin.Context) { _ = c.Error(once.Refuse(errMine)) }, routers.Outcome{IsStored: true,
			Response: `409 {"type":"https://pkg.go.dev/github.com/countersign/countersign/idempotency#refused","title":"The request was refused","status":409,"detail":"mine"}`}},
		"rollback":    {func(c *gin.Context) { idempotency.Rollback(c); c.String(402, "pay") }, routers.Outcome{Response: "402 pay", IsStored: true}},
		"flush":       {func(c *gin.Context) { c.Writer.Flush(); c.String(201, "late") }, kept("200 late")},
		"flush, fail": {func(c *gin.Context) { c.Writer.Flush(); c.AbortWithStatus(500) }, routers.Outcome{Response: "503…"}},
		"stream":      {func(c *gin.Context) { c.Stream(func(io.Writer) bool { c.SSEvent("", 1); return false }) }, kept("200 data:1")},
	} {
		t.Run(name, func(t *testing.T) {
			shop := routers.NewShop(t)
			insert := func(c *gin.Context) { assert.NoError(t, shop.Insert(c.Request.Context())) }
			shop.Expect(t, route(renderErrors, csgin.Idempotent(shop.DB, routers.Quiet), insert, c.handle), c.want)
		})
	}
}

func TestPanics(t *testing.T) {
	withoutAbort := gin.CustomRecoveryWithWriter(io.Discard, func(c *gin.Context, _ any) { c.String(500, "sorry") })
	for name, c := range map[string]struct {
		outer, inner gin.HandlerFunc
		hasResponded bool
		value        any
		want         string
	}{
		"outer recovery":                  {outer: recovery, value: "bug", want: "500"},
		"outer recovery after a response": {outer: recovery, hasResponded: true, value: "bug", want: "500"},
		"outer recovery without abort":    {outer: withoutAbort, value: "bug", want: "500 sorry"},
		"outer recovery of a broken pipe": {outer: recovery, value: syscall.EPIPE, want: "500"},
		"outer recovery with its status":  {outer: gin.CustomRecoveryWithWriter(io.Discard, func(c *gin.Context, _ any) { c.AbortWithStatus(502) }), value: "bug", want: "502"},
		"inner recovery":                  {inner: recovery, value: "bug", want: "500"},
		"inner recovery after a response": {inner: recovery, hasResponded: true, value: "bug", want: "50…"}, // 500 if gin calls c.Error
		"inner recovery of a broken pipe": {inner: recovery, hasResponded: true, value: http.ErrAbortHandler, want: "500"},
	} {
		t.Run(name, func(t *testing.T) {
			shop := routers.NewShop(t)
			shop.Expect(t, route(c.outer, csgin.Idempotent(shop.DB, routers.Quiet), c.inner, func(g *gin.Context) {
				assert.NoError(t, shop.Insert(g.Request.Context()))
				if c.hasResponded {
					g.String(http.StatusCreated, "created")
				}
				panic(c.value)
			}, func(*gin.Context) { t.Error("the chain has gone on") }), routers.Outcome{Response: c.want})
		})
	}
}

func TestOuterMiddleware(t *testing.T) {
	requests := 0
	engine := route(func(c *gin.Context) {
		requests++
		c.Header("Request-Id", fmt.Sprint(requests))
		c.Set("user", c.Query("user"))
		assert.NoError(t, c.ShouldBindBodyWithJSON(new(any)))
		_ = c.Error(errMine) // not the handler's
		c.Next()
		assert.Equal(t, http.StatusCreated, c.Writer.Status())
		assert.Positive(t, c.Writer.Size())
		assert.Len(t, c.Errors, 1)
		assert.Nil(t, idempotency.Tx[*memory.Tx](c))
		assert.Nil(t, idempotency.Tx[*memory.Tx](c.Request.Context()))
	}, csgin.Idempotent(memory.New(), idempotency.Options{
		On4xx:  idempotency.RollBackRows,
		Caller: csgin.Caller(func(c *gin.Context) string { return c.GetString("user") }),
	}), func(c *gin.Context) {
		assert.NotNil(t, idempotency.Tx[*memory.Tx](c))
		assert.NoError(t, c.ShouldBindJSON(new(any)))
		c.Status(http.StatusCreated)
		c.Header("Location", "/orders/1")
		_, _ = c.Writer.WriteString(c.GetString("user") + c.Writer.Header().Get("Request-Id"))
	})
	for i, want := range []struct{ user, response string }{{"ann", "201 ann1"}, {"ann", "201 ann1"}, {"bob", "201 bob3"}} {
		w := routers.Post(engine, "/orders/1?user="+want.user)
		assert.Equal(t, want.response, routers.Summary(w))
		assert.Equal(t, fmt.Sprint(i+1), w.Header().Get("Request-Id"))
		assert.Equal(t, "/orders/1", w.Header().Get("Location"))
	}
}

func TestErrorMiddlewareChoosesTheResponse(t *testing.T) {
	w := routers.Post(route(func(c *gin.Context) {
		c.Next()
		assert.False(t, c.Writer.Written())
		c.String(http.StatusTeapot, "%v", c.Errors.Last())
	}, csgin.Idempotent(memory.New(), routers.Quiet), func(c *gin.Context) {
		c.Header("Retry-After", "5")
		_ = c.Error(errMine)
	}), "/orders/1")
	assert.Equal(t, "418 mine", routers.Summary(w))
	assert.Equal(t, "5", w.Header().Get("Retry-After"))
}

func TestMiddlewareThatRendersResults(t *testing.T) {
	shop := routers.NewShop(t)
	idempotent := csgin.Idempotent(shop.DB, routers.Quiet)
	render := func(c *gin.Context) {
		c.Next()
		c.String(http.StatusCreated, c.GetString("result"))
	}
	handle := func(c *gin.Context) {
		assert.NoError(t, shop.Insert(c.Request.Context()))
		c.Set("result", "placed")
	}
	shop.Expect(t, route(render, idempotent, handle), routers.Outcome{Response: "500…"})
	shop.Expect(t, route(idempotent, render, handle), routers.Outcome{Response: "201 placed", IsStored: true, Orders: 1})
}

func TestErrorOfARunThatMustBeRepeatedIsNotRendered(t *testing.T) {
	db := routers.Conflicting{Database: routers.Any(memory.New())}
	w := routers.Post(route(renderErrors, csgin.Idempotent(db, routers.Quiet), func(c *gin.Context) { _ = c.Error(errMine) }), "/orders/1")
	assert.Regexp(t, `^503 \{.*\}$`, routers.Summary(w))
}

func TestRequestsWithoutKey(t *testing.T) {
	engine := gin.New()
	engine.Use(csgin.Idempotent(memory.New(), routers.Quiet))
	engine.Any("/orders", func(c *gin.Context) {
		assert.Equal(t, http.MethodGet, c.Request.Method)
		c.Status(http.StatusAccepted)
	})
	for _, c := range []struct {
		method, target string
		want           int
	}{{"GET", "/orders", 202}, {"POST", "/orders", 400}, {"POST", "/missing", 404}} {
		w := httptest.NewRecorder()
		engine.ServeHTTP(w, httptest.NewRequest(c.method, c.target, nil))
		assert.Equal(t, c.want, w.Code, c)
	}
}

// With this adapter, the handlers would write past the middleware.
func TestPlainMiddlewareIsRefused(t *testing.T) {
	shop := routers.NewShop(t)
	shop.Expect(t, route(func(c *gin.Context) {
		idempotency.Middleware(shop.DB, routers.Quiet)(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			c.Request = r
			c.Next()
		})).ServeHTTP(c.Writer, c.Request)
	}), routers.Outcome{Response: "500…"})
}

func TestFailureIsLoggedWithItsRoute(t *testing.T) {
	for reason, handle := range map[string]gin.HandlerFunc{
		"called Abort or Set": func(c *gin.Context) { c.Set("user", "alice") },
		"status 500":          func(c *gin.Context) { c.Status(500) },
	} {
		var log bytes.Buffer
		options := routers.Quiet
		options.KeyOptional = true
		options.Logger = slog.New(slog.NewTextHandler(&log, nil))
		w := httptest.NewRecorder()
		route(csgin.Idempotent(memory.New(), options), handle).ServeHTTP(w, httptest.NewRequest(http.MethodPost, "/orders/1", nil))
		assert.Equal(t, http.StatusInternalServerError, w.Code)
		assert.Regexp(t, `handler="POST /orders/:id" error=.*`+reason, log.String())
	}
}

func TestRollbackOfPGX(t *testing.T) {
	routers.RunPGXRollback(t, func(db routers.Database, handle func(context.Context, func(int))) http.Handler {
		return route(csgin.Idempotent(db, routers.Committing), func(c *gin.Context) { handle(c, c.Status) })
	})
}

func TestRenamedVariableKeepsItsKeys(t *testing.T) {
	db := memory.New()
	for _, pattern := range []string{"/orders/:id", "/orders/:order", "/orders/*rest"} {
		engine := gin.New()
		engine.POST(pattern, csgin.Idempotent(db, routers.Quiet), func(c *gin.Context) { c.String(http.StatusCreated, pattern) })
		assert.Equal(t, "201 /orders/:id", routers.Summary(routers.Post(engine, "/orders/1")))
	}
}

func TestWriter(t *testing.T) {
	routers.RunWriter(t, func(db routers.Database, o idempotency.Options, handle http.HandlerFunc) http.Handler {
		return route(recovery, renderErrors, csgin.Idempotent(db, o), gin.WrapF(handle))
	})
}

func TestLargeResponses(t *testing.T) {
	write := func(c *gin.Context) error { _, err := c.Writer.WriteString(routers.Megabyte); return err }
	for name, c := range map[string]struct {
		handle gin.HandlerFunc
		want   routers.Outcome
	}{
		"render":         {func(c *gin.Context) { c.JSON(201, routers.Megabyte) }, routers.TooLarge},
		"reported error": {func(c *gin.Context) { _ = c.Error(write(c)) }, routers.TooLarge},
		"panic":          {func(c *gin.Context) { panic(c.Error(write(c))) }, routers.TooLarge},
		"error page": {func(c *gin.Context) { c.String(400, routers.Megabyte); _ = c.Error(errMine) },
			routers.Outcome{Response: "400 " + routers.Megabyte + " error: mine"}},
	} {
		t.Run(name, func(t *testing.T) {
			shop := routers.NewShop(t)
			shop.Expect(t, route(renderErrors, csgin.Idempotent(shop.DB, routers.Coded), c.handle), c.want)
		})
	}
}
