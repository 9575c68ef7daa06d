package postgres

import (
	"context"
	"database/sql"
	sqldriver "database/sql/driver"
	"reflect"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
)

// placesOfHandle returns the places that a long transaction on a handle needs, in the order of entering: those of its own limit,
// and those of the pool from which it takes its connections. Each can be nil.
func placesOfHandle(db *sql.DB) [2]*places {
	all := [2]*places{placesOf(db, db.Stats().MaxOpenConnections)}
	const wrappers = 3
	if pool := findPool(reflect.ValueOf(db).Elem().FieldByName("connector"), wrappers); pool != nil {
		all[1] = placesOf(pool, int(pool.Stat().MaxConns()))
	}
	return all
}

// findPool returns the pool in a connector of stdlib.OpenDBFromPool, also inside of so many wrappers, or nil. Neither database/sql
// nor pgx has a method for that.
func findPool(connector reflect.Value, wrappers int) *pgxpool.Pool {
	if connector.Kind() != reflect.Interface {
		return nil
	}
	fields := reflect.Indirect(connector.Elem())
	if fields.Kind() != reflect.Struct {
		return nil
	}
	for i := range fields.NumField() {
		switch field := fields.Field(i); field.Type() {
		case reflect.TypeFor[*pgxpool.Pool]():
			return (*pgxpool.Pool)(field.UnsafePointer())
		case reflect.TypeFor[sqldriver.Connector]():
			if wrappers > 0 {
				return findPool(field, wrappers-1)
			}
		}
	}
	return nil
}

// enterPlaces waits for the places of a transaction on the handle. It returns the context for the body.
func (d SQLStore) enterPlaces(ctx context.Context) (_ context.Context, leave func(), _ error) {
	all := placesOfHandle(d.db)
	if all == [2]*places{} {
		return ctx, func() {}, nil
	}
	wait, cancel := context.WithTimeout(ctx, d.store.options.BusyTimeout)
	defer cancel()
	started := time.Now()
	ofHandle, err := all[0].enter(wait, false)
	if err != nil {
		return nil, nil, d.store.acquireError(ctx, err, started)
	}
	ofPool, err := all[1].enter(wait, false)
	if err != nil {
		ofHandle.leave()
		return nil, nil, d.store.acquireError(ctx, err, started)
	}
	return all[1].mark(all[0].mark(ctx)), func() {
		ofPool.leave()
		ofHandle.leave()
	}, nil
}
