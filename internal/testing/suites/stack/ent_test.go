package stack_test

import (
	"context"
	"database/sql"
	"errors"
	"testing"

	"entgo.io/ent/dialect"
	entsql "entgo.io/ent/dialect/sql"
	"github.com/countersign/countersign/internal/testing/acceptance"
	"github.com/countersign/countersign/internal/testing/suites/stack/ent"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/postgres"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// joining lets ent take the transaction in the context instead of a new one.
type joining struct{ *entsql.Driver }

func (d joining) Tx(ctx context.Context) (dialect.Tx, error) {
	tx, ok := ctx.Value(joining{}).(*sql.Tx)
	if !ok {
		return d.Driver.Tx(ctx)
	}
	return &entsql.Tx{Conn: entsql.Conn{ExecQuerier: tx}, Tx: tx}, nil
}

func onEnt(db *postgres.Store, appDB *sql.DB) (*ent.Client, func(context.Context, once.Message, func(context.Context, *ent.Tx) (string, error)) (string, error)) {
	client := ent.NewClient(ent.Driver(joining{entsql.OpenDB(dialect.Postgres, appDB)}))
	return client, func(ctx context.Context, msg once.Message, placeOrder func(context.Context, *ent.Tx) (string, error)) (string, error) {
		answer, err := once.Do(ctx, db.OnSQL(appDB), msg, func(ctx context.Context, tx *postgres.SQLTx) (string, error) {
			entTx, err := client.Tx(context.WithValue(ctx, joining{}, tx.SQL))
			if err != nil {
				return "", err
			}
			return placeOrder(ctx, entTx)
		})
		return answer, err
	}
}

func TestEnt(t *testing.T) {
	t.Parallel()
	runRecipe(t, openPGX, func(db *postgres.Store, appDB *sql.DB) consumer {
		_, consume := onEnt(db, appDB)
		return func(ctx context.Context, msg once.Message, handle acceptance.Handler) (string, error) {
			return consume(ctx, msg, func(ctx context.Context, tx *ent.Tx) (string, error) {
				return handle(ctx, acceptance.Tx{
					Insert: func(ctx context.Context, id string) error { return tx.Order.Create().SetID(id).Exec(ctx) },
					Exec: func(ctx context.Context, statement string) error {
						_, err := tx.ExecContext(ctx, statement)
						return err
					},
					Rollback: func() { _ = tx.Rollback() },
				})
			})
		}
	})
}

// ent wraps UpdateOne in a transaction, and rolls that back if the row is missing.
func TestEntKeepsHooksAndItsOwnTransactions(t *testing.T) {
	t.Parallel()
	s := newShop(t, openPGX, postgres.Options{})
	client, consume := onEnt(s.db, s.handle)
	mutations := 0
	client.Use(func(next ent.Mutator) ent.Mutator {
		return ent.MutateFunc(func(ctx context.Context, m ent.Mutation) (ent.Value, error) {
			mutations++
			return next.Mutate(ctx, m)
		})
	})
	for _, failure := range []error{errMine, nil} {
		_, err := consume(t.Context(), message("1"), func(ctx context.Context, tx *ent.Tx) (string, error) {
			err := tx.Order.Create().SetID("a").Exec(ctx)
			assert.True(t, ent.IsNotFound(tx.Order.UpdateOneID("missing").Exec(ctx)))
			return "placed", errors.Join(err, tx.Order.UpdateOneID("a").Exec(ctx), failure)
		})
		require.ErrorIs(t, err, failure)
	}
	assert.Equal(t, 6, mutations)
	assert.NoError(t, client.Order.UpdateOneID("a").Exec(t.Context()), "outside of a handler")
	assert.Equal(t, 1, s.takeOrders(t))
}
