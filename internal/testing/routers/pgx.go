package routers

import (
	"context"
	"fmt"
	"net/http"
	"testing"
	"time"

	"github.com/countersign/countersign/idempotency"
	"github.com/countersign/countersign/internal/testing/acceptance"
	"github.com/countersign/countersign/store/postgres"
	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A Responder returns a service with the route POST /orders/{id} behind the middleware. The route calls
// handle, whose respond sets a status in the router's usual way.
type Responder func(db Database, handle func(ctx context.Context, respond func(status int))) http.Handler

// RunPGXRollback checks which calls of tx.PGX.Rollback roll a request back.
// The responder must use the options [Committing].
func RunPGXRollback(t *testing.T, responder Responder) {
	t.Helper()
	at := acceptance.NewPlace(t, acceptance.Postgres)
	db, err := postgres.Open(t.Context(), at.DSN, &postgres.Options{Schema: at.Schema, BusyTimeout: time.Minute})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, db.Close()) })
	_, err = db.Pool().Exec(t.Context(), "CREATE TABLE subscriptions (id int)")
	require.NoError(t, err)

	for id, c := range []struct {
		before []string // the calls before the status; Rollback is also deferred
		status int
		rows   int
	}{
		{[]string{"Rollback"}, http.StatusPaymentRequired, 0},
		{[]string{"Rollback", "Commit"}, http.StatusBadRequest, 0},
		{[]string{"rollback;"}, http.StatusPaymentRequired, 0},
		{[]string{"SELECT 1/0", "Rollback"}, http.StatusConflict, 0},
		{nil, http.StatusPaymentRequired, 1},
		{[]string{"Commit", "Rollback"}, http.StatusPaymentRequired, 1},
		{[]string{"commit", "Rollback"}, http.StatusPaymentRequired, 1},
		{[]string{"Rollback"}, http.StatusCreated, 1},
		{[]string{"nested", "other"}, http.StatusPaymentRequired, 1},
	} {
		service := responder(Any(db), func(ctx context.Context, respond func(int)) {
			tx := idempotency.Tx[*postgres.Tx](ctx).PGX
			defer func() { _ = tx.Rollback(ctx) }()
			_, err := tx.Exec(ctx, "INSERT INTO subscriptions VALUES ($1)", id)
			assert.NoError(t, err)
			for _, name := range c.before {
				_ = call(ctx, db, tx, name) // as handlers do
			}
			respond(c.status)
		})
		for _, isRetry := range []bool{false, true} {
			w := postWithKey(service, "/orders/1", fmt.Sprint(id))
			assert.Equal(t, c.status, w.Code, c)
			assert.Equal(t, isRetry, w.Header().Get("Idempotent-Replayed") == "true", c)
		}
		var rows int
		require.NoError(t, db.Pool().QueryRow(t.Context(), "SELECT count(*) FROM subscriptions WHERE id = $1", id).Scan(&rows))
		assert.Equal(t, c.rows, rows, c)
	}
}

// call makes a call of [RunPGXRollback]. Any other name is a statement.
func call(ctx context.Context, db *postgres.Store, tx pgx.Tx, name string) error {
	switch name {
	case "Commit":
		return tx.Commit(ctx)
	case "Rollback":
		return tx.Rollback(context.Background())
	case "nested":
		return pgx.BeginFunc(ctx, tx, func(pgx.Tx) error { return context.Canceled })
	case "other":
		return db.InTx(ctx, func(ctx context.Context, other *postgres.Tx) error { return other.PGX.Rollback(ctx) })
	}
	_, err := tx.Exec(ctx, name)
	return err
}
