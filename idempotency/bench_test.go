package idempotency_test

import (
	"context"
	"crypto/rand"
	"io"
	"net/http"
	"os"
	"strconv"
	"strings"
	"testing"

	"github.com/countersign/countersign/idempotency"
	"github.com/countersign/countersign/store/postgres"
	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"
)

// BenchmarkRequest compares a request on pgx with the same one in a plain transaction. Both include the allocations of
// httptest.
func BenchmarkRequest(b *testing.B) {
	dsn := os.Getenv("COUNTERSIGN_TEST_POSTGRES_DSN")
	if dsn == "" {
		b.Skip("COUNTERSIGN_TEST_POSTGRES_DSN is not set")
	}
	schema := "bench_" + strings.ToLower(rand.Text())
	db, err := postgres.Open(b.Context(), dsn, &postgres.Options{Schema: schema})
	require.NoError(b, err)
	defer db.Close()
	defer func() { _, _ = db.Pool().Exec(context.Background(), "DROP SCHEMA "+schema+" CASCADE") }()
	_, err = db.Pool().Exec(b.Context(), "CREATE TABLE "+schema+".payments (cents int)")
	require.NoError(b, err)

	insert := "INSERT INTO " + schema + ".payments VALUES ($1)"
	pay := func(w http.ResponseWriter, r *http.Request, tx pgx.Tx) error {
		if _, err := tx.Exec(r.Context(), insert, 500); err != nil {
			return err
		}
		w.Header().Set("Content-Type", "application/json")
		w.WriteHeader(http.StatusCreated)
		_, err := io.WriteString(w, `{"status":"paid"}`)
		return err
	}
	mux := http.NewServeMux()
	mux.HandleFunc("POST /orders", func(w http.ResponseWriter, r *http.Request) {
		require.NoError(b, pay(w, r, idempotency.Tx[*postgres.Tx](r.Context()).PGX))
	})
	options := idempotency.Options{Caller: func(*http.Request) string { return "ann" }, On4xx: idempotency.RollBackRows}
	requests := 0
	measure := func(name string, service http.Handler) {
		b.Run(name, func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				requests++
				r := newRequest(strconv.Itoa(requests), "/orders", `{"cents":500,"currency":"eur"}`).WithContext(b.Context())
				r.Header.Set("Content-Type", "application/json")
				if w := serve(service, r); w.Code != http.StatusCreated {
					b.Fatal(w.Code, w.Body)
				}
			}
		})
	}
	measure("middleware", idempotency.Middleware(db, options)(mux))
	measure("plain", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		require.NoError(b, pgx.BeginFunc(r.Context(), db.Pool(), func(tx pgx.Tx) error { return pay(w, r, tx) }))
	}))
}
