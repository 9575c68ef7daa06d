// Package routers is the test that the idempotency middleware must pass on every router.
//
// It imports no router and no SQLite driver. The test that runs it must register a driver as "sqlite".
package routers

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/idempotency"
	"github.com/countersign/countersign/internal/testing/acceptance"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite/sqlitedb"
	_ "github.com/jackc/pgx/v5/stdlib" // registers "pgx"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A Database is any backend. [idempotency.Tx] still finds the backend's own transaction.
type Database = once.Database[once.Tx]

// A Router returns a service with the route POST /orders/{id} behind the middleware. The route calls
// place with its parameter. It sends the answer with status 201, and an error as is usual for the router.
type Router func(db Database, place func(ctx context.Context, id string) (answer string, err error)) http.Handler

// Quiet are the default options without a log.
var Quiet = idempotency.Options{
	Caller: idempotency.OneCaller,
	On4xx:  idempotency.RollBackRows,
	Logger: slog.New(slog.DiscardHandler),
}

// Committing is [Quiet] for a route whose 4xx responses keep their rows.
var Committing = idempotency.Options{Caller: idempotency.OneCaller, On4xx: idempotency.CommitRows, Logger: Quiet.Logger}

// Run runs the acceptance test on SQLite and Postgres. canRepeat says whether the router's handlers run
// again when their transaction does.
func Run(t *testing.T, router Router, canRepeat bool) {
	t.Helper()
	for _, kind := range []acceptance.Kind{acceptance.SQLite, acceptance.Postgres} {
		t.Run(string(kind), func(t *testing.T) {
			acceptance.Run(t, kind, func(t *testing.T, at acceptance.Place) acceptance.Service {
				db, handle := open(t, at)
				return acceptance.Service{DB: handle, Deliver: deliverTo(router(db, runHandler))}
			})
		})
	}
	t.Run("deferred idempotency.Rollback", func(t *testing.T) {
		shop := NewShop(t)
		service := router(shop.DB, func(ctx context.Context, _ string) (string, error) {
			defer idempotency.Rollback(ctx)
			return "lost", shop.Insert(ctx)
		})
		assert.Equal(t, http.StatusInternalServerError, Post(service, "/orders/1").Code)
		shop.checkRetry(t, router)
	})
	t.Run("transaction that runs again", func(t *testing.T) {
		shop := NewShop(t)
		w := Post(router(Conflicting{shop.DB}, shop.place), "/orders/1")
		if canRepeat {
			assert.Equal(t, "201 order 1", Summary(w))
		} else {
			assert.Equal(t, http.StatusServiceUnavailable, w.Code)
			assert.NotEmpty(t, w.Header().Get("Retry-After"))
			assert.Zero(t, shop.Orders(t))
		}
		shop.checkRetry(t, router)
	})
}

func open(t *testing.T, at acceptance.Place) (Database, *sql.DB) {
	handle, err := sql.Open(map[acceptance.Kind]string{acceptance.SQLite: "sqlite", acceptance.Postgres: "pgx"}[at.Kind], at.DSN)
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, handle.Close()) })
	if at.Kind == acceptance.Postgres {
		db, err := postgres.Open(t.Context(), at.DSN, &postgres.Options{Schema: at.Schema, BusyTimeout: time.Minute})
		require.NoError(t, err)
		t.Cleanup(func() { assert.NoError(t, db.Close()) })
		return Any(db.OnSQL(handle)), handle
	}
	require.NoError(t, sqlitedb.Migrate(t.Context(), handle, nil))
	db, err := sqlitedb.New(t.Context(), handle, &sqlitedb.Options{BusyTimeout: time.Minute})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, db.Close()) })
	return Any(db), handle
}

// Any hides the type of a database's transactions.
func Any[T once.Tx](db once.Database[T]) Database { return anyDatabase[T]{db} }

type anyDatabase[T once.Tx] struct{ db once.Database[T] }

func (d anyDatabase[T]) InTx(ctx context.Context, body func(context.Context, once.Tx) error) error {
	return d.db.InTx(ctx, func(ctx context.Context, tx T) error { return body(ctx, tx) })
}

// Conflicting rolls the first run of each transaction back, and runs it again.
type Conflicting struct{ Database }

// InTx implements [once.Database].
func (c Conflicting) InTx(ctx context.Context, body func(context.Context, once.Tx) error) error {
	_ = c.Database.InTx(ctx, func(ctx context.Context, tx once.Tx) error {
		return errors.Join(body(ctx, tx), countersign.ErrConflict)
	})
	return c.Database.InTx(ctx, body)
}

type handlerKey struct{}

// runHandler runs the handler that has come with the request.
func runHandler(ctx context.Context, _ string) (string, error) {
	return ctx.Value(handlerKey{}).(acceptance.Handler)(ctx, acceptance.OnSQL(sqlTx(ctx)))
}

func sqlTx(ctx context.Context) *sql.Tx {
	if tx, ok := idempotency.Tx[any](ctx).(*postgres.SQLTx); ok {
		return tx.SQL
	}
	return idempotency.Tx[*sqlitedb.Tx](ctx).SQL
}

// deliverTo returns a client that waits while its key is in use. Any status below 400 is a success to it.
func deliverTo(service http.Handler) func(context.Context, string, acceptance.Handler) (string, error) {
	return func(ctx context.Context, id string, handle acceptance.Handler) (string, error) {
		for {
			r := httptest.NewRequestWithContext(context.WithValue(ctx, handlerKey{}, handle), http.MethodPost, "/orders/"+id, nil)
			r.Header.Set("Idempotency-Key", id)
			w := httptest.NewRecorder()
			service.ServeHTTP(w, r)
			if w.Code < http.StatusBadRequest {
				return w.Body.String(), nil
			}
			if !strings.Contains(w.Body.String(), "#key-in-use") || ctx.Err() != nil {
				return "", fmt.Errorf("status %d: %s", w.Code, w.Body)
			}
			time.Sleep(time.Millisecond)
		}
	}
}

// Plain returns the route of a [Router] for net/http and chi.
func Plain(place func(ctx context.Context, id string) (string, error)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		answer, err := place(r.Context(), r.PathValue("id"))
		if err != nil {
			http.Error(w, "failed", http.StatusInternalServerError)
			return
		}
		w.WriteHeader(http.StatusCreated)
		_, _ = w.Write([]byte(answer))
	}
}
