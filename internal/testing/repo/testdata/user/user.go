// Package user is a user's package that reaches the store and the transactions of each backend, and the library's
// generic types that take them.
package user

import (
	"context"

	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/store/mongo"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite"
)

// Shop has a value of each of those types.
type Shop struct {
	Memory   *memory.Store
	SQLite   *sqlite.Store
	Postgres *postgres.Store
	OnSQL    once.Database[*postgres.SQLTx]
	Mongo    *mongo.Store
	Any      *store.Database
	Wrapper  *store.Wrapper
	Service  *app.Service
	Test     *countersigntest.Database[*sqlite.Store]
}

// Order enqueues a job for a message.
func (s Shop) Order(ctx context.Context, message once.Message) (string, error) {
	return once.Do(ctx, s.SQLite, message, func(ctx context.Context, tx *sqlite.Tx) (string, error) {
		return "confirmed", tx.Record(ctx, "send-invoice", message.ID, message.ID)
	})
}
