package unexported

import (
	"database/sql"
	sqldriver "database/sql/driver"
	"reflect"
	"sync"
	"sync/atomic"

	"github.com/jackc/pgx/v5/pgxpool"
)

// DriverLock returns the lock that database/sql holds during each call of a connection's driver, or nil.
func DriverLock(pooled *sql.Conn) *sync.Mutex { return address[sync.Mutex](pooled, "dc", "Mutex") }

// HasOpenRows reports whether a query of the transaction is unfinished. Each holds a read lock, whose counter is only read here.
func HasOpenRows(tx *sql.Tx) (hasOpenRows, isKnown bool) {
	if readers := address[atomic.Int32](tx, "closemu", "readerCount"); readers != nil { // Go 1.26
		return readers.Load() > 0, true
	}
	if state := address[atomic.Int64](tx, "closemu", "state"); state != nil { // Go 1.27: the lowest bit is for a waiting writer
		return state.Load() > 1, true
	}
	return false, false
}

// DriverPackage returns the import path of a transaction's driver, or "".
//
// When the transaction's context ends, database/sql clears the field in another goroutine, and holds no lock then. So
// the field is read only once, and only its type is used, which is one word.
func DriverPackage(tx *sql.Tx) string {
	inner := field(tx, "txi")
	if inner.Kind() != reflect.Interface {
		return ""
	}
	driverTx := inner.Elem()
	if !driverTx.IsValid() {
		return ""
	}
	t := driverTx.Type()
	if t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	return t.PkgPath()
}

// Pool returns the pool of a handle from stdlib.OpenDBFromPool, also inside of a few wrappers, or nil.
func Pool(db *sql.DB) *pgxpool.Pool {
	const wrappers = 3
	return findPool(field(db, "connector"), wrappers)
}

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
