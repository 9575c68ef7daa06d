package idempotency_test

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/countersign/countersign/idempotency"
	"github.com/countersign/countersign/internal/testing/routers"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
)

// behind serves handle as POST /orders/{id}, with the middleware around the mux.
func behind[T once.Tx](db once.Database[T], handle http.HandlerFunc, o idempotency.Options) http.Handler {
	mux := http.NewServeMux()
	mux.Handle("POST /orders/{id}", handle)
	return idempotency.Middleware(db, o)(mux)
}

func logTo(log *bytes.Buffer) idempotency.Options {
	return quietWith(func(o *idempotency.Options) { o.Logger = slog.New(slog.NewTextHandler(log, nil)) })
}

func TestAcceptance(t *testing.T) {
	routers.Run(t, func(db routers.Database, place func(context.Context, string) (string, error)) http.Handler {
		return behind(db, routers.Plain(place), quiet)
	}, true)
}

func TestResponseDecidesWhatIsKept(t *testing.T) {
	const problem = `{"type":"https://pkg.go.dev/github.com/countersign/countersign/idempotency#`
	respond := func(statuses ...int) http.HandlerFunc {
		return func(w http.ResponseWriter, _ *http.Request) {
			for _, status := range statuses {
				w.WriteHeader(status)
			}
		}
	}
	rollBack := func(then http.HandlerFunc) http.HandlerFunc {
		return func(w http.ResponseWriter, r *http.Request) {
			assert.True(t, idempotency.Rollback(r.Context()))
			assert.True(t, idempotency.Rollback(r.Context()))
			then(w, r)
		}
	}
	for name, c := range map[string]struct {
		handle http.HandlerFunc
		retry  []int
		want   routers.Outcome
	}{
		"nothing":           {respond(), nil, routers.Outcome{Response: "200", IsStored: true, Orders: 1}},
		"404":               {respond(404), nil, routers.Outcome{Response: "404", IsStored: true}},
		"408":               {respond(408), nil, routers.Outcome{Response: "408"}},
		"425":               {respond(425), nil, routers.Outcome{Response: "425"}},
		"429":               {respond(429), nil, routers.Outcome{Response: "429"}},
		"final 429":         {respond(429), []int{}, routers.Outcome{Response: "429", IsStored: true}},
		"own retry status":  {respond(423), []int{423}, routers.Outcome{Response: "423"}},
		"success is final":  {respond(202), []int{202}, routers.Outcome{Response: "202", IsStored: true, Orders: 1}},
		"502":               {respond(502), nil, routers.Outcome{Response: "502"}},
		"500 after 201":     {respond(201, 500), nil, routers.Outcome{Response: "503 " + problem + "unavailable…"}},
		"rollback, 402":     {rollBack(respond(402)), nil, routers.Outcome{Response: "402", IsStored: true}},
		"rollback, 429":     {rollBack(respond(429)), nil, routers.Outcome{Response: "429"}},
		"rollback, 303":     {rollBack(respond(303)), nil, routers.Outcome{Response: "500 " + problem + "failed…"}},
		"rollback, nothing": {rollBack(respond()), nil, routers.Outcome{Response: "500 " + problem + "failed…"}},
		"rollback, too long": {rollBack(func(w http.ResponseWriter, _ *http.Request) {
			http.Error(w, strings.Repeat("a", 1<<20), http.StatusBadRequest)
		}), nil, routers.Outcome{Response: "500 " + problem + "failed…"}},
		"flush": {func(w http.ResponseWriter, _ *http.Request) {
			w.(http.Flusher).Flush()
			w.WriteHeader(http.StatusCreated)
			fmt.Fprintf(w, "flushed")
		}, nil, routers.Outcome{Response: "200 flushed", IsStored: true, Orders: 1}},
	} {
		t.Run(name, func(t *testing.T) {
			shop := routers.NewShop(t)
			o := quiet
			o.RetryStatuses = c.retry
			shop.Expect(t, behind(shop.DB, func(w http.ResponseWriter, r *http.Request) {
				assert.NoError(t, shop.Insert(r.Context()))
				c.handle(w, r)
			}, o), c.want)
		})
	}
}

func TestSafeMethodsPassThrough(t *testing.T) {
	h := idempotency.Middleware(memory.New(), quiet)(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		assert.Nil(t, idempotency.Tx[*memory.Tx](r.Context()))
		assert.False(t, idempotency.Rollback(r.Context()))
		assert.IsType(t, &httptest.ResponseRecorder{}, w)
	}))
	for _, method := range []string{"GET", "HEAD", "OPTIONS", "TRACE", "QUERY"} {
		assert.Equal(t, http.StatusOK, serve(h, httptest.NewRequest(method, "/", nil)).Code)
	}
	for _, method := range []string{"POST", "PUT", "PATCH", "DELETE", "PURGE"} {
		assertProblem(t, serve(h, httptest.NewRequest(method, "/", nil)), http.StatusBadRequest, "key-missing")
	}
}

func TestMuxAnswersWhatHasNoRoute(t *testing.T) {
	mux := http.NewServeMux()
	mux.HandleFunc("POST /orders/", func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusCreated) })
	h := idempotency.Middleware(memory.New(), quiet)(mux)
	assert.Equal(t, http.StatusNotFound, serve(h, newRequest("", "/other", "")).Code)
	assert.Equal(t, http.StatusTemporaryRedirect, routers.Post(h, "/orders").Code)
	assert.Equal(t, http.StatusCreated, routers.Post(h, "/orders/").Code, "the redirect has not used up the key")
}

func TestMiddlewareFindsResponsesOfHandler(t *testing.T) {
	db := memory.New()
	old := http.NewServeMux()
	old.Handle("POST /orders/{id}", idempotency.Handler(db, count(new(int)), quiet))
	assert.Equal(t, "200 1", routers.Summary(routers.Post(old, "/orders/1")))

	inside := http.NewServeMux()
	inside.Handle("POST /orders/{id}", idempotency.Middleware(db, quiet)(http.NotFoundHandler()))
	for _, h := range []http.Handler{inside, behind(db, http.NotFound, quiet)} {
		assert.Equal(t, "200 1", routers.Summary(routers.Post(h, "/orders/1")))
	}
}

func TestHeadersOfOuterMiddleware(t *testing.T) {
	inner := behind(memory.New(), func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Add("Vary", "Accept")
		w.Header().Add("Set-Cookie", "inner=1")
		w.Header().Add("Link", "inner")
		w.Header().Del("X-Frame-Options")
		fmt.Fprintf(w, "request %s", w.Header().Get("Request-Id"))
	}, quiet)
	for i, cookies := range [][]string{{"outer=1", "inner=1"}, {"outer=1"}} {
		w := routers.Post(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Request-Id", fmt.Sprint(i))
			w.Header().Set("Vary", "Origin")
			w.Header().Set("Set-Cookie", "outer=1")
			w.Header().Set("Link", "outer")
			w.Header().Set("X-Frame-Options", "DENY")
			inner.ServeHTTP(w, r)
		}), "/orders/1")
		assert.Equal(t, "200 request 0", routers.Summary(w))
		assert.Equal(t, []string{fmt.Sprint(i)}, w.Header()["Request-Id"])
		assert.Equal(t, []string{"Origin", "Accept"}, w.Header()["Vary"])
		assert.Equal(t, cookies, w.Header()["Set-Cookie"])
		assert.Equal(t, []string{"outer", "inner"}, w.Header()["Link"])
		assert.Empty(t, w.Header()["X-Frame-Options"])
	}
}

func TestTwoTransactionsForOneRequestAreRefused(t *testing.T) {
	var log bytes.Buffer
	var runs int
	outer := idempotency.Middleware(memory.New(), quiet)
	for _, inner := range []http.Handler{
		idempotency.Handler(memory.New(), count(&runs), logTo(&log)),
		idempotency.Middleware(memory.New(), logTo(&log))(http.NotFoundHandler()),
	} {
		log.Reset()
		assertProblem(t, post(outer(inner), "key", ""), http.StatusInternalServerError, "failed")
		assert.Contains(t, log.String(), "only one of Handler and Middleware")
	}
	assert.Zero(t, runs)
	assertProblem(t, post(outer(nil), "key", ""), http.StatusInternalServerError, "failed")
}

func TestKeyInUseOnAllRoutesOfAMiddleware(t *testing.T) {
	middleware := idempotency.Middleware(memory.New(), quiet)
	first := middleware(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
		assertProblem(t, post(middleware(http.NotFoundHandler()), "key", ""), http.StatusConflict, "key-in-use")
	}))
	assert.Equal(t, http.StatusOK, post(first, "key", "").Code)
}

func TestUnusedTransactionIsLoggedOnce(t *testing.T) {
	var log bytes.Buffer
	mux := http.NewServeMux()
	mux.HandleFunc("POST /used", func(_ http.ResponseWriter, r *http.Request) { idempotency.Tx[once.Tx](r.Context()) })
	mux.HandleFunc("POST /invalid", http.NotFound)
	mux.HandleFunc("POST /unused/{id}", func(http.ResponseWriter, *http.Request) {})
	mux.HandleFunc("POST /wrong", func(_ http.ResponseWriter, r *http.Request) {
		assert.Nil(t, idempotency.Tx[*sqlite.Tx](r.Context()))
	})
	h := idempotency.Middleware(memory.New(), logTo(&log))(mux)
	for i, target := range []string{"/used", "/invalid", "/unused/1", "/unused/2"} {
		serve(h, newRequest(fmt.Sprint(i), target, ""))
	}
	assert.Equal(t, 1, strings.Count(log.String(), "\n"), log.String())
	assert.Contains(t, log.String(), `has not used its transaction, so what it writes can be written twice: call Tx" handler="POST /unused/{id}"`)
	routers.Post(h, "/wrong")
	assert.Contains(t, log.String(), "not a *sqlite.Tx")
}

func TestRollbackWithoutTransactionIsLogged(t *testing.T) {
	var log bytes.Buffer
	defer slog.SetDefault(slog.Default())
	slog.SetDefault(logTo(&log).Logger)
	var late context.Context
	post(behind(memory.New(), func(w http.ResponseWriter, r *http.Request) {
		late = r.Context()
		assert.True(t, idempotency.Rollback(late))
		w.WriteHeader(http.StatusConflict)
	}, quiet), "key", "")
	assert.Empty(t, log.String())
	assert.False(t, idempotency.Rollback(late))
	assert.False(t, idempotency.Rollback(t.Context()))
	assert.Nil(t, idempotency.Tx[*memory.Tx](t.Context()))
	assert.Equal(t, 2, strings.Count(log.String(), "Rollback has no effect"))
}

func TestFailureWithoutPatternIsLoggedWithItsPath(t *testing.T) {
	var log bytes.Buffer
	post(idempotency.Middleware(memory.New(), logTo(&log))(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusBadGateway)
	})), "key", "")
	assert.Contains(t, log.String(), `handler="POST /orders"`)
}
