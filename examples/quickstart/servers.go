//go:build servers

package main

import (
	"context"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/store/mongo"
	"github.com/countersign/countersign/store/postgres"
)

const hasServerDrivers = true

func openServer(ctx context.Context, p place, clock countersign.Clock) (backend, error) {
	if p.onPostgres() {
		return postgres.Open(ctx, p.where, &postgres.Options{Schema: p.run, Clock: clock})
	}
	return mongo.Open(ctx, p.where, &mongo.Options{Database: p.run, Clock: clock})
}

// dropFromServer removes the schema or database of this run. Other stores have none.
func dropFromServer(ctx context.Context, db backend, p place) (err error) {
	switch db := db.(type) {
	case *postgres.Store:
		_, err = db.Pool().Exec(ctx, "DROP SCHEMA "+p.run+" CASCADE")
	case *mongo.Store:
		err = db.Database().Drop(ctx)
	}
	return err
}

func shopRunnersOnServer(db backend) []func(context.Context) error {
	if db, ok := db.(*postgres.Store); ok {
		return newShop(db).runners()
	}
	return newShop(db.(*mongo.Store)).runners()
}
