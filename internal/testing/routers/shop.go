package routers

import (
	"context"
	"database/sql"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/countersign/countersign/internal/sqlitetemplate"
	"github.com/countersign/countersign/internal/testing/acceptance"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A Shop is a SQLite database with a table of orders.
type Shop struct {
	DB     Database
	handle *sql.DB
}

// NewShop returns an empty shop, and removes it when the test ends.
func NewShop(t *testing.T) Shop {
	t.Helper()
	db, handle := open(t, acceptance.Place{Kind: acceptance.SQLite, DSN: sqlitetemplate.NewFile(t)})
	_, err := handle.ExecContext(t.Context(), "CREATE TABLE orders (id text)")
	require.NoError(t, err)
	return Shop{DB: db, handle: handle}
}

// Insert adds an order in the transaction of a request.
func (s Shop) Insert(ctx context.Context) error {
	return acceptance.OnSQL(sqlTx(ctx)).Insert(ctx, "order")
}

func (s Shop) place(ctx context.Context, id string) (string, error) {
	return "order " + id, s.Insert(ctx)
}

// Orders counts the orders.
func (s Shop) Orders(t *testing.T) (n int) {
	t.Helper()
	require.NoError(t, s.handle.QueryRowContext(t.Context(), "SELECT count(*) FROM orders").Scan(&n))
	return n
}

// checkRetry checks that a retry succeeds, and that there is one order then.
func (s Shop) checkRetry(t *testing.T, router Router) {
	t.Helper()
	assert.Equal(t, "201 order 1", Summary(Post(router(s.DB, s.place), "/orders/1")))
	assert.Equal(t, 1, s.Orders(t))
}

// An Outcome is what a request and its retry end in.
type Outcome struct {
	Response string // the [Summary] of both, or its beginning if it ends in "…"
	IsStored bool   // the retry's response is replayed
	Orders   int
}

// Expect posts to /orders/1 twice, and checks the outcome.
func (s Shop) Expect(t *testing.T, service http.Handler, want Outcome) {
	t.Helper()
	for _, isRetry := range []bool{false, true} {
		w := Post(service, "/orders/1")
		got := Summary(w)
		beginning, isBeginning := strings.CutSuffix(want.Response, "…")
		if !isBeginning || !strings.HasPrefix(got, beginning) {
			assert.Equal(t, want.Response, got)
		}
		assert.Equal(t, isRetry && want.IsStored, w.Header().Get("Idempotent-Replayed") == "true", "replayed")
		assert.Equal(t, want.Orders, s.Orders(t), "orders")
	}
}

// Post sends an empty JSON object, always with the same key.
func Post(service http.Handler, target string) *httptest.ResponseRecorder {
	return postWithKey(service, target, "key")
}

func postWithKey(service http.Handler, target, key string) *httptest.ResponseRecorder {
	r := httptest.NewRequest(http.MethodPost, target, strings.NewReader("{}"))
	r.Header.Set("Content-Type", "application/json")
	r.Header.Set("Idempotency-Key", key)
	w := httptest.NewRecorder()
	service.ServeHTTP(w, r)
	return w
}

// AcceptingGzip returns the service as a client sees it that asks for compression.
func AcceptingGzip(service http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		r.Header.Set("Accept-Encoding", "gzip")
		service.ServeHTTP(w, r)
	})
}

// Summary returns the status and the body.
func Summary(w *httptest.ResponseRecorder) string {
	return strings.TrimSpace(fmt.Sprint(w.Code, " ", w.Body))
}
