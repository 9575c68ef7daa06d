package csecho_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/countersign/countersign/idempotency"
	csecho "github.com/countersign/countersign/integrations/echo"
	"github.com/countersign/countersign/internal/testing/routers"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/memory"
	_ "github.com/countersign/countersign/store/sqlite" // registers the driver
	"github.com/labstack/echo/v4"
	"github.com/labstack/echo/v4/middleware"
	"github.com/stretchr/testify/assert"
)

var errMine = errors.New("mine")

// route serves POST /orders/:id.
func route(handle echo.HandlerFunc, around ...echo.MiddlewareFunc) *echo.Echo {
	e := echo.New()
	e.Logger.SetOutput(io.Discard)
	e.Use(around...)
	e.POST("/orders/:id", handle)
	return e
}

func TestAcceptance(t *testing.T) {
	routers.Run(t, func(db routers.Database, place placeFunc) http.Handler {
		return route(func(c echo.Context) error {
			answer, err := place(c.Request().Context(), c.Param("id"))
			if err != nil {
				return err
			}
			return c.String(http.StatusCreated, answer)
		}, middleware.Recover(), csecho.Idempotent(db, routers.Quiet))
	}, true)
}

func TestHandlersDecideWhatIsKept(t *testing.T) {
	kept := func(response string) routers.Outcome {
		return routers.Outcome{Response: response, IsStored: true, Orders: 1}
	}
	failed := routers.Outcome{Response: `500 {"message":"Internal Server Error"}`}
	notFound := routers.Outcome{Response: `404 {"message":"Not Found"}`}
	for name, c := range map[string]struct {
		handle echo.HandlerFunc
		want   routers.Outcome
	}{
		"path parameter":        {func(c echo.Context) error { return c.JSON(201, c.Param("id")) }, kept(`201 "1"`)},
		"nothing":               {func(echo.Context) error { return nil }, kept("200")},
		"no content":            {func(c echo.Context) error { return c.NoContent(204) }, kept("204")},
		"status 404":            {func(c echo.Context) error { return c.String(404, "no") }, routers.Outcome{Response: "404 no", IsStored: true}},
		"status 429":            {func(c echo.Context) error { return c.NoContent(429) }, routers.Outcome{Response: "429"}},
		"error":                 {func(echo.Context) error { return errMine }, failed},
		"HTTP error":            {func(echo.Context) error { return echo.ErrNotFound }, notFound},
		"failed render":         {func(c echo.Context) error { return c.JSON(201, make(chan int)) }, failed},
		"error after a success": {func(c echo.Context) error { return errors.Join(c.String(201, "ok"), errMine) }, failed},
		"error after a 400":     {func(c echo.Context) error { return errors.Join(c.String(400, "no"), errMine) }, routers.Outcome{Response: "400 no"}},
		"panic":                 {func(echo.Context) error { panic("bug") }, failed},
		"panic after a success": {func(c echo.Context) error { panic(fmt.Sprint(c.String(201, "ok"))) }, failed},
		"refusal":               {func(echo.Context) error { return once.Refuse(errMine) }, routers.Outcome{Response: "409…", IsStored: true}},
		"flush":                 {func(c echo.Context) error { c.Response().Flush(); return c.String(200, "late") }, kept("200 late")},
		"flush, fail":           {func(c echo.Context) error { c.Response().Flush(); return errMine }, failed},
		"error handler":         {func(c echo.Context) error { c.Echo().HTTPErrorHandler(echo.ErrNotFound, c); return nil }, routers.Outcome{Response: `404 {"message":"Not Found"}`}},
		"rollback": {func(c echo.Context) error {
			idempotency.Rollback(c.Request().Context())
			return c.String(402, "pay")
		}, routers.Outcome{Response: "402 pay", IsStored: true}},
		"c.Error": {func(c echo.Context) error { c.Error(echo.ErrNotFound); return nil }, notFound},
	} {
		t.Run(name, func(t *testing.T) {
			shop := routers.NewShop(t)
			handle := func(e echo.Context) error {
				assert.NoError(t, shop.Insert(e.Request().Context()))
				return c.handle(e)
			}
			shop.Expect(t, route(handle, middleware.Recover(), csecho.Idempotent(shop.DB, routers.Quiet)), c.want)
			shop = routers.NewShop(t)
			shop.Expect(t, route(handle, csecho.Idempotent(shop.DB, routers.Quiet), middleware.Recover()), c.want)
		})
	}
}

func TestErrorHandlerGetsTheError(t *testing.T) {
	e := route(func(c echo.Context) error {
		c.Response().Header().Set("Retry-After", "5")
		return errMine
	}, csecho.Idempotent(memory.New(), routers.Quiet))
	var got []error
	e.HTTPErrorHandler = func(err error, c echo.Context) {
		got = append(got, err)
		assert.NoError(t, c.String(http.StatusOK, "an error in an envelope"))
	}
	for range 2 {
		w := routers.Post(e, "/orders/1")
		assert.Equal(t, "200 an error in an envelope", routers.Summary(w))
		assert.Equal(t, "5", w.Header().Get("Retry-After"))
	}
	assert.Equal(t, []error{errMine, errMine}, got)
}

func TestOuterMiddleware(t *testing.T) {
	requests := 0
	outer := func(next echo.HandlerFunc) echo.HandlerFunc {
		return func(c echo.Context) error {
			requests++
			c.Response().Header().Set("Request-Id", fmt.Sprint(requests))
			c.Set("user", c.QueryParam("user"))
			err := next(c)
			assert.Nil(t, idempotency.Tx[*memory.Tx](c.Request().Context()))
			return err
		}
	}
	user := func(c echo.Context) string { return c.Get("user").(string) }
	e := route(func(c echo.Context) error {
		assert.NotNil(t, idempotency.Tx[*memory.Tx](c.Request().Context()))
		assert.NoError(t, c.Bind(new(struct{})))
		return c.String(http.StatusCreated, user(c)+c.Response().Header().Get("Request-Id"))
	}, middleware.Gzip(), outer, csecho.Idempotent(memory.New(), idempotency.Options{Caller: csecho.Caller(user), On4xx: idempotency.RollBackRows}))
	for i, want := range []struct{ user, response string }{{"ann", "201 ann1"}, {"ann", "201 ann1"}, {"bob", "201 bob3"}} {
		w := routers.Post(e, "/orders/1?user="+want.user)
		assert.Equal(t, want.response, routers.Summary(w))
		assert.Equal(t, fmt.Sprint(i+1), w.Header().Get("Request-Id"))
		assert.Equal(t, []string{"Accept-Encoding"}, w.Header()["Vary"])
	}
}

func TestRequestsWithoutKey(t *testing.T) {
	e := route(func(echo.Context) error { return errMine }, csecho.Idempotent(memory.New(), routers.Quiet))
	e.GET("/orders/:id", func(c echo.Context) error { return c.NoContent(http.StatusAccepted) })
	for _, c := range []struct {
		method, target string
		want           int
	}{{"GET", "/orders/1", 202}, {"POST", "/orders/1", 400}, {"POST", "/missing", 404}} {
		w := httptest.NewRecorder()
		e.ServeHTTP(w, httptest.NewRequest(c.method, c.target, nil))
		assert.Equal(t, c.want, w.Code, c)
	}
}

func TestBeforeTheRouter(t *testing.T) {
	shop := routers.NewShop(t)
	e := route(func(c echo.Context) error {
		return errors.Join(shop.Insert(c.Request().Context()), c.String(http.StatusCreated, c.Param("id")))
	})
	e.Pre(csecho.Idempotent(routers.Conflicting{Database: shop.DB}, routers.Quiet))
	shop.Expect(t, e, routers.Outcome{Response: "201 1", IsStored: true, Orders: 1})
}

// WrapMiddleware would hide the error, and an empty 200 would be stored.
func TestPlainMiddlewareIsRefused(t *testing.T) {
	shop := routers.NewShop(t)
	e := route(func(c echo.Context) error {
		return errors.Join(shop.Insert(c.Request().Context()), errMine)
	}, echo.WrapMiddleware(idempotency.Middleware(shop.DB, routers.Quiet)))
	shop.Expect(t, e, routers.Outcome{Response: "500…"})
}

type customContext struct{ echo.Context }

func TestCustomContextKeepsItsType(t *testing.T) {
	extend := func(next echo.HandlerFunc) echo.HandlerFunc {
		return func(c echo.Context) error { return next(&customContext{c}) }
	}
	e := route(func(c echo.Context) error { return c.(*customContext).NoContent(http.StatusCreated) }, extend, csecho.Idempotent(memory.New(), routers.Quiet))
	assert.Equal(t, http.StatusCreated, routers.Post(e, "/orders/1").Code)
}

func TestRollbackOfPGX(t *testing.T) {
	routers.RunPGXRollback(t, func(db routers.Database, handle func(context.Context, func(int))) http.Handler {
		return route(func(c echo.Context) error {
			handle(c.Request().Context(), func(status int) { assert.NoError(t, c.NoContent(status)) })
			return nil
		}, csecho.Idempotent(db, routers.Committing))
	})
}

func TestRenamedVariableKeepsItsKeys(t *testing.T) {
	for target, patterns := range map[string][]string{
		"/orders/1": {"/orders/:a", "/orders/:b"},
		"/v1":       {"/v:a", "/v:b"},
		"/files/1":  {"/files/*a", "/files/*b"},
	} {
		db := memory.New()
		for _, pattern := range patterns {
			e := echo.New()
			e.POST(pattern, func(c echo.Context) error { return c.String(http.StatusCreated, pattern) }, csecho.Idempotent(db, routers.Quiet))
			assert.Equal(t, "201 "+patterns[0], routers.Summary(routers.Post(e, target)))
		}
	}
}

func TestResponsePastTheMiddlewareCommitsNothing(t *testing.T) {
	for status, want := range map[int]string{http.StatusCreated: "500…", http.StatusRequestTimeout: "408 past"} {
		shop := routers.NewShop(t)
		var outer http.ResponseWriter
		keep := func(next echo.HandlerFunc) echo.HandlerFunc {
			return func(c echo.Context) error {
				outer = c.Response()
				return next(c)
			}
		}
		shop.Expect(t, route(func(c echo.Context) error {
			outer.WriteHeader(status)
			_, _ = outer.Write([]byte("past"))
			return shop.Insert(c.Request().Context())
		}, keep, csecho.Idempotent(shop.DB, routers.Quiet)), routers.Outcome{Response: want})
	}
}

func TestHandlersDoNotRunAfterAResponse(t *testing.T) {
	shop := routers.NewShop(t)
	deny := func(next echo.HandlerFunc) echo.HandlerFunc {
		return func(c echo.Context) error { return errors.Join(c.NoContent(http.StatusForbidden), next(c)) }
	}
	handle := func(c echo.Context) error { return shop.Insert(c.Request().Context()) }
	shop.Expect(t, route(handle, deny, csecho.Idempotent(shop.DB, routers.Quiet)), routers.Outcome{Response: "403"})
}

type (
	valueContext  struct{ echo.Context }
	nestedContext struct{ *customContext }
	baseContext   = echo.Context
	hiddenContext struct{ baseContext }
	namedContext  struct {
		echo.Context
		user string
	}
)

func TestErrorBehindACustomContextRollsBack(t *testing.T) {
	for name, wrap := range map[string]func(echo.Context) echo.Context{
		"pointer":    func(c echo.Context) echo.Context { return &customContext{c} },
		"value":      func(c echo.Context) echo.Context { return valueContext{c} },
		"embedded":   func(c echo.Context) echo.Context { return nestedContext{&customContext{c}} },
		"unexported": func(c echo.Context) echo.Context { return &hiddenContext{hiddenContext{c}} },
		"stacked":    func(c echo.Context) echo.Context { return &namedContext{valueContext{&customContext{c}}, "ann"} },
	} {
		t.Run(name, func(t *testing.T) {
			shop := routers.NewShop(t)
			serve := func(handle func(c echo.Context)) http.Handler {
				extend := func(next echo.HandlerFunc) echo.HandlerFunc {
					return func(c echo.Context) error {
						custom := wrap(c)
						defer func() { assert.Equal(t, wrap(c), custom) }()
						return next(custom)
					}
				}
				return route(func(c echo.Context) error {
					assert.IsType(t, wrap(nil), c)
					assert.NoError(t, shop.Insert(c.Request().Context()))
					handle(c)
					return nil
				}, extend, csecho.Idempotent(shop.DB, routers.Quiet), middleware.Recover())
			}
			shop.Expect(t, serve(func(c echo.Context) { c.Error(echo.ErrPaymentRequired) }), routers.Outcome{Response: "402…"})
			shop.Expect(t, serve(func(c echo.Context) { panic(fmt.Sprint(c.NoContent(201))) }), routers.Outcome{Response: "500…"})
			shop.Expect(t, serve(func(c echo.Context) { _ = c.NoContent(402) }), routers.Outcome{Response: "402", IsStored: true})
		})
	}
}

func TestErrorBeforeTheRouterRollsBack(t *testing.T) {
	shop := routers.NewShop(t)
	e := route(func(c echo.Context) error {
		c.Error(echo.ErrPaymentRequired)
		return shop.Insert(c.Request().Context())
	})
	e.Pre(csecho.Idempotent(shop.DB, routers.Quiet))
	shop.Expect(t, e, routers.Outcome{Response: "402…"})
}

func TestErrorHandlerAfterABodyRollsBack(t *testing.T) {
	for name, handleError := range map[string]echo.HTTPErrorHandler{
		"default": echo.New().HTTPErrorHandler,
		"body":    func(_ error, c echo.Context) { _ = c.String(http.StatusInternalServerError, "failed") },
		"status":  func(_ error, c echo.Context) { _ = c.NoContent(http.StatusInternalServerError) },
	} {
		t.Run(name, func(t *testing.T) {
			shop := routers.NewShop(t)
			e := route(func(c echo.Context) error {
				assert.NoError(t, c.String(http.StatusOK, "half"))
				c.Echo().HTTPErrorHandler(errMine, c)
				return shop.Insert(c.Request().Context())
			}, csecho.Idempotent(shop.DB, routers.Quiet))
			e.HTTPErrorHandler = handleError
			shop.Expect(t, e, routers.Outcome{Response: "500…"})
		})
	}
}

func TestWriter(t *testing.T) {
	routers.RunWriter(t, func(db routers.Database, o idempotency.Options, handle http.HandlerFunc) http.Handler {
		return route(echo.WrapHandler(handle), middleware.Recover(), csecho.Idempotent(db, o))
	})
}

func TestErrorOfALargeResponseIsNotRendered(t *testing.T) {
	shop := routers.NewShop(t)
	export := func(c echo.Context) error { return c.JSON(http.StatusCreated, routers.Megabyte) }
	shop.Expect(t, route(export, csecho.Idempotent(shop.DB, routers.Coded)), routers.TooLarge)
}

func TestPanicBehindGzipIsAFailure(t *testing.T) {
	shop := routers.NewShop(t)
	e := route(func(c echo.Context) error {
		assert.NoError(t, shop.Insert(c.Request().Context()))
		panic("bug")
	}, middleware.Recover(), middleware.Gzip(), csecho.Idempotent(shop.DB, routers.Quiet))
	shop.Expect(t, routers.AcceptingGzip(e), routers.Outcome{Response: "500…"})
}
