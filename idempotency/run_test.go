package idempotency_test

import (
	"bytes"
	"context"
	"errors"
	"net/http"
	"testing"
	"testing/synctest"

	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/countersigntest/postgrestest"
	"github.com/countersign/countersign/countersigntest/sqlitetest"
	"github.com/countersign/countersign/idempotency"
	"github.com/countersign/countersign/internal/testing/routers"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A registry is a backend with a table of unique names.
type registry struct {
	db    routers.Database
	add   func(ctx context.Context, name string) error // in the request's transaction
	count func() int
}

var registries = map[string]func(t *testing.T) registry{
	"sqlite": func(t *testing.T) registry {
		db := sqlitetest.New(t).Open()
		_, err := db.DB().ExecContext(t.Context(), "CREATE TABLE names (name text PRIMARY KEY)")
		require.NoError(t, err)
		return registry{routers.Any(db), func(ctx context.Context, name string) error {
			_, err := idempotency.Tx[*sqlite.Tx](ctx).SQL.ExecContext(ctx, "INSERT INTO names VALUES (?)", name)
			return err
		}, func() (n int) {
			require.NoError(t, db.DB().QueryRowContext(t.Context(), "SELECT count(*) FROM names").Scan(&n))
			return n
		}}
	},
	"postgres": func(t *testing.T) registry {
		db := postgrestest.New(t, "").Open()
		_, err := db.Pool().Exec(t.Context(), "CREATE TABLE names (name text PRIMARY KEY)")
		require.NoError(t, err)
		return registry{routers.Any(db), func(ctx context.Context, name string) error {
			_, err := idempotency.Tx[*postgres.Tx](ctx).PGX.Exec(ctx, "INSERT INTO names VALUES ($1)", name)
			return err
		}, func() (n int) {
			require.NoError(t, db.Pool().QueryRow(t.Context(), "SELECT count(*) FROM names").Scan(&n))
			return n
		}}
	},
}

func TestRollbackAfterUniqueViolation(t *testing.T) {
	for name, open := range registries {
		t.Run(name, func(t *testing.T) {
			names := open(t)
			register := func(w http.ResponseWriter, r *http.Request) {
				for _, name := range r.URL.Query()["name"] {
					if err := names.add(r.Context(), name); err != nil {
						idempotency.Rollback(r.Context())
						http.SetCookie(w, &http.Cookie{Name: "flash", Value: name})
						http.Error(w, name+" is taken", http.StatusConflict)
						return
					}
				}
			}
			var log bytes.Buffer
			middleware := idempotency.Middleware(names.db, logTo(&log))(http.HandlerFunc(register))
			handler := idempotency.Handler(names.db, func(w http.ResponseWriter, r *http.Request, _ once.Tx) error {
				register(w, r)
				return nil
			}, logTo(&log))

			for _, body := range []string{`{"a":1,"b":2}`, `{"b":2,"a":1}`} {
				r := newRequest("first", "/names?name=ann", body)
				r.Header.Set("Content-Type", "application/json")
				assert.Equal(t, "200", routers.Summary(serve(middleware, r)))
			}
			for key, h := range map[string]http.Handler{"middleware": middleware, "handler": handler} {
				for _, isRetry := range []bool{false, true} {
					w := serve(h, newRequest(key, "/names?name=bob&name=ann", ""))
					assert.Equal(t, "409 ann is taken", routers.Summary(w))
					assert.Equal(t, isRetry, w.Header().Get(replayed) == "true")
					assert.Equal(t, isRetry, w.Header().Get("Set-Cookie") == "")
				}
			}
			assert.Equal(t, 1, names.count())
			assert.Empty(t, log.String())
		})
	}
}

func TestRollbackOfPGX(t *testing.T) {
	routers.RunPGXRollback(t, func(db routers.Database, handle func(context.Context, func(int))) http.Handler {
		return behind(db, func(w http.ResponseWriter, r *http.Request) { handle(r.Context(), w.WriteHeader) }, routers.Committing)
	})
	routers.RunPGXRollback(t, func(db routers.Database, handle func(context.Context, func(int))) http.Handler {
		return idempotency.Handler(db, func(w http.ResponseWriter, r *http.Request, _ once.Tx) error {
			handle(r.Context(), w.WriteHeader)
			return nil
		}, routers.Committing)
	})
}

// Unlike pgx's handle, that of SQLite really ends the transaction.
func TestRollbackOfSQLiteKeepsNoRows(t *testing.T) {
	names := registries["sqlite"](t)
	for _, o := range []idempotency.Options{quiet, routers.Committing} {
		for _, status := range []int{http.StatusCreated, http.StatusPaymentRequired} {
			h := behind(names.db, func(w http.ResponseWriter, r *http.Request) {
				assert.NoError(t, names.add(r.Context(), "ann"))
				assert.NoError(t, idempotency.Tx[*sqlite.Tx](r.Context()).SQL.Rollback())
				w.WriteHeader(status)
			}, o)
			for range 2 {
				w := routers.Post(h, "/orders/1")
				assert.GreaterOrEqual(t, w.Code, http.StatusBadRequest)
				assert.Empty(t, w.Header().Get(replayed))
			}
			assert.Zero(t, names.count())
		}
	}
}

// The error says that the request can succeed later, so nothing is stored.
func TestRollbackWithAnErrorOfHandler(t *testing.T) {
	shop := routers.NewShop(t)
	shop.Expect(t, idempotency.Handler(shop.DB, func(w http.ResponseWriter, r *http.Request, _ once.Tx) error {
		idempotency.Rollback(r.Context())
		w.WriteHeader(http.StatusPaymentRequired)
		return errors.Join(shop.Insert(r.Context()), errors.New("declined"))
	}, quiet), routers.Outcome{Response: "402"})
}

func TestRollbackWithUnknownOutcome(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		test := countersigntest.Memory(t)
		runs := 0
		h := behind(test.Open(), func(w http.ResponseWriter, r *http.Request) {
			runs++
			idempotency.Rollback(r.Context())
			w.WriteHeader(http.StatusPaymentRequired)
		}, quiet)
		serve(h, newRequest("first", "/orders/1", ""))
		test.FailCommits(countersigntest.LostReply)
		runs = 0
		for range 2 {
			assert.Equal(t, http.StatusPaymentRequired, routers.Post(h, "/orders/1").Code)
		}
		assert.Equal(t, 1, runs)
	})
}
