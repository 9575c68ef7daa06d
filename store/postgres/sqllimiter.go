package postgres

import (
	"context"
	"database/sql"
	sqldriver "database/sql/driver"
	"reflect"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
)

// limitersOf returns the limiter for a handle's own limit, and that of the pool from which it takes its connections. Each can be nil.
func limitersOf(db *sql.DB) (ofHandle, ofPool *limiter) {
	ofHandle = limiterOf(db, db.Stats().MaxOpenConnections)
	const wrappers = 3
	if pool := findPool(reflect.ValueOf(db).Elem().FieldByName("connector"), wrappers); pool != nil {
		ofPool = limiterOf(pool, int(pool.Stat().MaxConns()))
	}
	return ofHandle, ofPool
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

// acquireSlots waits for the slots of a transaction on the handle, always in the same order. It returns the context for the body.
func (d SQLStore) acquireSlots(ctx context.Context) (_ context.Context, release func(), _ error) {
	ofHandle, ofPool := limitersOf(d.db)
	if ofHandle == nil && ofPool == nil {
		return ctx, func() {}, nil
	}
	wait, cancel := context.WithTimeout(ctx, d.store.options.BusyTimeout)
	defer cancel()
	started := time.Now()
	handleSlot, err := ofHandle.acquire(wait, false)
	if err != nil {
		return nil, nil, d.store.acquireError(ctx, err, started)
	}
	poolSlot, err := ofPool.acquire(wait, false)
	if err != nil {
		handleSlot.release()
		return nil, nil, d.store.acquireError(ctx, err, started)
	}
	return ofPool.mark(ofHandle.mark(ctx)), func() {
		poolSlot.release()
		handleSlot.release()
	}, nil
}
