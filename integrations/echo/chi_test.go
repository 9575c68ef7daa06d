package csecho_test

// chi needs no module of its own. It is tested here, so that the library's go.mod has no router.

import (
	"context"
	"fmt"
	"net/http"
	"testing"
	"time"

	"github.com/countersign/countersign/idempotency"
	"github.com/countersign/countersign/internal/testing/routers"
	"github.com/go-chi/chi/v5"
	"github.com/go-chi/chi/v5/middleware"
	"github.com/stretchr/testify/assert"
)

type placeFunc = func(context.Context, string) (string, error)

func TestChiAcceptance(t *testing.T) {
	routers.Run(t, func(db routers.Database, place placeFunc) http.Handler {
		router := chi.NewRouter()
		router.Use(idempotency.Middleware(db, routers.Quiet))
		router.Route("/orders", func(router chi.Router) { router.Post("/{id}", routers.Plain(place)) })
		return router
	}, false)
}

func TestChiRepeatsTheHandlersOfAGroup(t *testing.T) {
	shop := routers.NewShop(t)
	db := routers.Conflicting{Database: shop.DB}
	options := routers.Quiet
	placeOrder := func(w http.ResponseWriter, r *http.Request) {
		assert.NoError(t, shop.Insert(r.Context()))
		fmt.Fprintf(w, "order %s", chi.URLParam(r, "id"))
	}

	router := chi.NewRouter()
	router.Use(middleware.Recoverer)
	router.Group(func(router chi.Router) {
		router.Use(idempotency.Middleware(db, options))
		router.Post("/orders/{id}", placeOrder)
	})
	shop.Expect(t, router, routers.Outcome{Response: "200 order 1", IsStored: true, Orders: 1})
}

// A second run would begin with the path that the first has left, /1.
func TestChiDoesNotRouteTwice(t *testing.T) {
	shop := routers.NewShop(t)
	router := chi.NewRouter()
	router.Use(idempotency.Middleware(routers.Conflicting{Database: shop.DB}, routers.Quiet))
	router.Post("/{other}", func(http.ResponseWriter, *http.Request) { t.Error("another handler has run") })
	router.Route("/orders", func(router chi.Router) { router.Post("/{id}", func(http.ResponseWriter, *http.Request) {}) })
	shop.Expect(t, router, routers.Outcome{Response: "503…"})
}

func TestChiRecovererInside(t *testing.T) {
	shop := routers.NewShop(t)
	router := chi.NewRouter()
	router.Use(middleware.RequestLogger(silent{}), idempotency.Middleware(shop.DB, routers.Quiet), middleware.Recoverer)
	router.Post("/orders/{id}", func(w http.ResponseWriter, r *http.Request) {
		assert.NoError(t, shop.Insert(r.Context()))
		w.WriteHeader(http.StatusCreated)
		panic("bug")
	})
	shop.Expect(t, router, routers.Outcome{Response: "503…"})
}

// silent keeps the Recoverer from printing a stack.
type silent struct{}

func (silent) NewLogEntry(*http.Request) middleware.LogEntry   { return silent{} }
func (silent) Write(int, int, http.Header, time.Duration, any) {}
func (silent) Panic(any, []byte)                               {}

func TestChiRenamedVariableKeepsItsKeys(t *testing.T) {
	shop := routers.NewShop(t)
	for _, name := range []string{"id", "order"} {
		router := chi.NewRouter()
		router.Route("/orders/{"+name+":[0-9]{1,3}}", func(router chi.Router) {
			router.Use(idempotency.Middleware(shop.DB, routers.Quiet))
			router.Post("/lines", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprintln(w, name) })
		})
		assert.Equal(t, "200 id", routers.Summary(routers.Post(router, "/orders/1/lines")))
	}
}

func TestChiMoveIntoAGroupKeepsTheKeys(t *testing.T) {
	shop := routers.NewShop(t)
	idempotent := idempotency.Middleware(shop.DB, routers.Quiet)
	placeOrder := func(_ http.ResponseWriter, r *http.Request) { assert.NoError(t, shop.Insert(r.Context())) }
	withUse, withGroup := chi.NewRouter(), chi.NewRouter()
	withUse.Use(idempotent)
	withUse.Post("/orders/{id}", placeOrder)
	withGroup.With(idempotent).Post("/orders/{id}", placeOrder)

	for _, router := range []http.Handler{withGroup, withUse} {
		assert.Equal(t, "200", routers.Summary(routers.Post(router, "/orders/1")))
	}
	assert.Equal(t, 1, shop.Orders(t))
}

func TestChiWriter(t *testing.T) {
	routers.RunWriter(t, func(db routers.Database, o idempotency.Options, handle http.HandlerFunc) http.Handler {
		router := chi.NewRouter()
		router.Use(middleware.RequestLogger(silent{}), middleware.Recoverer, middleware.Compress(5))
		router.With(idempotency.Middleware(db, o)).Post("/orders/{id}", handle)
		return router
	})
}

func TestChiPanicBehindCompressIsAFailure(t *testing.T) {
	shop := routers.NewShop(t)
	router := chi.NewRouter()
	router.Use(middleware.RequestLogger(silent{}), middleware.Recoverer, middleware.Compress(5))
	router.With(idempotency.Middleware(shop.DB, routers.Quiet)).Post("/orders/{id}", func(_ http.ResponseWriter, r *http.Request) {
		assert.NoError(t, shop.Insert(r.Context()))
		panic("bug")
	})
	shop.Expect(t, routers.AcceptingGzip(router), routers.Outcome{Response: "500"})
}
