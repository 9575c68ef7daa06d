package idempotency_test

import (
	"context"
	"crypto/sha256"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/idempotency"
	"github.com/countersign/countersign/internal/testing/routers"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// mux returns a router with one route, which responds with the number of runs.
func (f *fleet) mux(pattern string) *http.ServeMux {
	mux := http.NewServeMux()
	mux.HandleFunc(pattern, func(w http.ResponseWriter, _ *http.Request) {
		_, _ = fmt.Fprint(w, "run ", f.runs.Add(1))
	})
	return mux
}

// hide is middleware that hides the router from the middleware before it.
func hide(next http.Handler) http.Handler { return http.HandlerFunc(next.ServeHTTP) }

// deployments are ways to serve POST /api/orders/7.
func (f *fleet) deployments() []http.Handler {
	idempotent := func(next http.Handler) http.Handler { return idempotency.Middleware(f.db, quiet)(next) }
	return []http.Handler{
		idempotent(f.mux("POST /api/orders/{id}")),
		idempotent(hide(f.mux("POST /api/orders/{id}"))),
		idempotent(f.mux("POST /api/orders/7")),
		idempotent(f.mux("/api/")),
		http.StripPrefix("/api", idempotent(f.mux("POST /orders/{id}"))),
		http.StripPrefix("/api", idempotent(hide(f.mux("POST /orders/{id}")))),
		http.StripPrefix("/api/orders", idempotent(f.mux("POST /7"))),
	}
}

func send(h http.Handler, key, target, body string) string {
	return routers.Summary(serve(h, newRequest(key, target, body)))
}

func TestRetryFindsItsResponseAfterAChangeOfTheRouter(t *testing.T) {
	for name, open := range registries {
		t.Run(name, func(t *testing.T) {
			f := &fleet{db: open(t).db}
			deployments := f.deployments()
			for i, first := range deployments {
				key, want := fmt.Sprint(i), fmt.Sprint("200 run ", i+1)
				assert.Equal(t, want, send(first, key, "/api/orders/7", ""))
				for j, next := range deployments {
					assert.Equal(t, want, send(next, key, "/api/orders/7", ""), "from %d to %d", i, j)
					assert.Regexp(t, "^422 ", send(next, key, "/api/orders/7", "other"), "from %d to %d", i, j)
				}
			}
		})
	}
}

func TestDifferentRoutersRunARequestOnce(t *testing.T) {
	for name, open := range registries {
		t.Run(name, func(t *testing.T) {
			f := &fleet{db: open(t).db}
			deployments := f.deployments()
			for key := range 5 {
				responses := make([]string, len(deployments))
				var wg sync.WaitGroup
				for i, h := range deployments {
					wg.Go(func() { responses[i] = send(h, fmt.Sprint(key), "/api/orders/7", "") })
				}
				wg.Wait()
				assert.Regexp(t, "^200 run", responses[0])
				for _, response := range responses {
					assert.Equal(t, responses[0], response)
				}
			}
		})
	}
}

func TestLinkHasTheHostOfThePatternOnly(t *testing.T) {
	f := &fleet{db: routers.Any(memory.New())}
	at := func(pattern, host string) string {
		r := newRequest("key", "/orders/7", "")
		r.Host = host
		return routers.Summary(serve(idempotency.Middleware(f.db, quiet)(f.mux(pattern)), r))
	}
	assert.Equal(t, "200 run 1", at("POST a.example/orders/{id}", "a.example"))
	assert.Equal(t, "200 run 2", at("POST b.example/orders/{id}", "b.example"))
	assert.Equal(t, "200 run 1", at("a.example/orders/", "a.example"))
	assert.Equal(t, "200 run 3", at("POST /orders/{id}", "pod-1"))
	assert.Equal(t, "200 run 3", at("/orders/", "pod-2"))
}

func TestRewrittenPathsKeepSeparateKeys(t *testing.T) {
	f := &fleet{db: routers.Any(memory.New())}
	mux := f.mux("POST /eu/events")
	mux.Handle("POST /us/events", f.mux("/"))
	h := idempotency.Middleware(f.db, quiet)(mux)
	for range 2 {
		for i, region := range []string{"/eu", "/us"} {
			r := newRequest("key", "/events", "")
			r.URL.Path = region + r.URL.Path
			assert.Equal(t, fmt.Sprint("200 run ", i+1), routers.Summary(serve(h, r)))
		}
	}
}

func TestLinksAreStoredFormat(t *testing.T) {
	db := memory.New()
	f := &fleet{db: routers.Any(db)}
	f.startAt("/orders", "POST /orders")("a")
	f.startAt("/reset/secret", "POST /reset/{token}")("b")
	hashed := fmt.Sprintf("sha256:%x", sha256.Sum256([]byte(`"" b /reset/secret`)))
	for id, want := range map[string]string{
		`"" a /orders`: `{"countersign:answeredBy":"POST /orders","id":"\"\" a"}`,
		hashed:         `{"countersign:answeredBy":"POST /reset/{token}","id":"\"\" b"}`,
	} {
		link, err := db.ReadAnswer(t.Context(), "POST", id)
		require.NoError(t, err)
		assert.JSONEq(t, want, string(link.Answer))
	}
	found, err := db.FindAnswers(t.Context(), []string{`"" b /reset/secret`})
	require.NoError(t, err)
	assert.Empty(t, found, "ids outlast an erasure, so they have no variable of the path")
}

func TestErasureCoversLinkAndResponse(t *testing.T) {
	db := memory.New()
	f := &fleet{db: routers.Any(db)}
	o := quiet
	o.DataSubject = func(r *http.Request) string { return r.Header.Get("Idempotency-Key") }
	direct := idempotency.Middleware(f.db, o)(f.mux("POST /orders"))
	hidden := idempotency.Middleware(f.db, o)(hide(f.mux("POST /orders")))
	send(direct, "ann", "/orders", "")
	send(direct, "bob", "/orders", "")

	_, err := db.EraseAnswer(t.Context(), once.EraseAnswer{Handler: "POST", ID: `"" ann /orders`, Operator: "eve"})
	require.NoError(t, err)
	erased, err := ops.EraseDataSubject(t.Context(), db, ops.Decision{Operator: "eve", Reason: "asked"}, "bob", nil)
	require.NoError(t, err)
	assert.Equal(t, 1, erased.Erased.Answers, "a link is no second answer")
	for _, key := range []string{"ann", "bob"} {
		assert.Regexp(t, "^410 ", send(direct, key, "/orders", ""))
		assert.Regexp(t, "^410 ", send(hidden, key, "/orders", ""))
	}
}

func TestLinkIsPrunedWithItsResponse(t *testing.T) {
	test := countersigntest.Memory(t)
	db := test.Open()
	f := &fleet{db: routers.Any(db)}
	deployments := f.deployments()
	send(deployments[0], "key", "/api/orders/7", "")
	test.Advance(2 * time.Hour)
	_, err := retention.PruneAll(t.Context(), db, retention.Policy{Answers: time.Hour}, nil)
	require.NoError(t, err)
	assert.Equal(t, "200 run 2", send(deployments[1], "key", "/api/orders/7", ""))
}

// Pruning works in batches, so it can delete a response some time before its link.
func TestLinkWithoutItsResponseLeavesTheKeyFree(t *testing.T) {
	db := memory.New()
	require.NoError(t, db.InTx(t.Context(), func(ctx context.Context, tx *memory.Tx) error {
		link := `{"countersign:answeredBy":"POST /orders","id":"\"\" key"}`
		return tx.RecordAnswer(ctx, once.Record{Key: once.Key{Handler: "POST", ID: `"" key /orders`}, Answer: []byte(link)})
	}))
	f := &fleet{db: routers.Any(db)}
	for range 2 {
		assert.Equal(t, "200 run 1", f.startAt("/orders", "POST /orders")("key"))
	}
}

func TestLongPathHasALink(t *testing.T) {
	f := &fleet{db: routers.Any(memory.New())}
	path := "/files/" + strings.Repeat("a", 2000)
	for _, pattern := range []string{"/files/{name}", "", "/files/"} {
		assert.Equal(t, "200 run 1", f.startAt(path, pattern)("key"), pattern)
	}
}
