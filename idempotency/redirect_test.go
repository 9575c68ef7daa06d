package idempotency_test

import (
	"bytes"
	"net/http"
	"testing"

	"github.com/countersign/countersign/idempotency"
	"github.com/countersign/countersign/internal/testing/routers"
	"github.com/countersign/countersign/once"
	"github.com/stretchr/testify/assert"
)

func TestRedirectOfAnInnerMuxKeepsTheKey(t *testing.T) {
	for name, c := range map[string]struct {
		target string
		usesTx bool // middleware before the inner mux does
	}{
		"missing slash":                   {"/api/orders", false},
		"missing slash, transaction used": {"/api/orders", true},
		"moved route":                     {"/api/old", false},
	} {
		t.Run(name, func(t *testing.T) {
			shop := routers.NewShop(t)
			api := http.NewServeMux()
			api.HandleFunc("POST /api/orders/", func(_ http.ResponseWriter, r *http.Request) { assert.NoError(t, shop.Insert(r.Context())) })
			api.Handle("POST /api/old", http.RedirectHandler("/api/orders/", http.StatusPermanentRedirect))
			root := http.NewServeMux()
			root.HandleFunc("/api/", func(w http.ResponseWriter, r *http.Request) {
				if c.usesTx {
					idempotency.Tx[once.Tx](r.Context())
				}
				api.ServeHTTP(w, r)
			})
			var log bytes.Buffer
			h := idempotency.Middleware(shop.DB, logTo(&log))(root)
			for range 2 { // a retry begins at the first URL again
				assert.Equal(t, "/api/orders/", routers.Post(h, c.target).Header().Get("Location"))
				assert.Equal(t, http.StatusOK, routers.Post(h, "/api/orders/").Code)
			}
			assertProblem(t, routers.Post(h, "/api/orders/other"), http.StatusUnprocessableEntity, "key-reused")
			assert.Equal(t, 1, shop.Orders(t))
			assert.Empty(t, log.String())
		})
	}
}

func TestRedirectThatReportsAResultIsStored(t *testing.T) {
	for status, location := range map[int]string{301: "/orders/1/", 303: "/orders/1/", 307: "/receipts/1"} {
		shop := routers.NewShop(t)
		shop.Expect(t, behind(shop.DB, func(w http.ResponseWriter, r *http.Request) {
			assert.NoError(t, shop.Insert(r.Context()))
			http.Redirect(w, r, location, status)
		}, quiet), routers.Outcome{Response: "30…", IsStored: true, Orders: 1})
	}
}
