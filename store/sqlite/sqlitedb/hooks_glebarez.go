package sqlitedb

import (
	"database/sql/driver"
	"reflect"
	"sync"
	"unsafe"

	"modernc.org/libc"
	lib "modernc.org/sqlite/lib"
)

// glebarezGuards maps SQLite's handle of a connection to its *guard. A hook can only get an integer
// as its argument.
var glebarezGuards sync.Map

// glebarezHooks calls SQLite itself. The driver has no methods for hooks, but it is built on package
// lib. A version whose connection has other fields is refused.
func glebarezHooks(conn driver.Conn) hookInstaller {
	fields := reflect.Indirect(reflect.ValueOf(conn))
	if packageOf(conn) != glebarezPackage || fields.Kind() != reflect.Struct {
		return nil
	}
	dbField := fields.FieldByName("db")
	tlsField := fields.FieldByName("tls")
	if dbField.Kind() != reflect.Uintptr || !tlsField.IsValid() || tlsField.Type() != reflect.TypeFor[*libc.TLS]() {
		return nil
	}
	db := uintptr(dbField.Uint())
	tls := (*libc.TLS)(tlsField.UnsafePointer())
	return func(g *guard) func() {
		glebarezGuards.Store(db, g)
		lib.Xsqlite3_commit_hook(tls, db, functionPointer(onGlebarezCommit), db)
		lib.Xsqlite3_rollback_hook(tls, db, functionPointer(onGlebarezRollback), db)
		return func() { glebarezGuards.Delete(db) }
	}
}

func onGlebarezCommit(_ *libc.TLS, db uintptr) int32 {
	if g, ok := glebarezGuards.Load(db); ok {
		return g.(*guard).onCommit()
	}
	return 1 // the connection is being closed
}

func onGlebarezRollback(_ *libc.TLS, db uintptr) {
	if g, ok := glebarezGuards.Load(db); ok {
		g.(*guard).onRollback()
	}
}

// functionPointer returns a function as package lib takes it. f must be declared at the top level:
// the garbage collector would free a closure.
func functionPointer[F any](f F) uintptr { return *(*uintptr)(unsafe.Pointer(&f)) }
