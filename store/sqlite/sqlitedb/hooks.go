package sqlitedb

import (
	"database/sql/driver"
	"reflect"
)

// A hookInstaller makes a guard the commit hook and the rollback hook of one connection. Call remove
// before the connection is closed.
type hookInstaller func(g *guard) (remove func())

// maxWrappers bounds the search for a wrapped connection, since wrappers can point at each other.
const maxWrappers = 8

// findHooks returns how to set the hooks of a connection, or nil. It knows the drivers by their
// shape, because to import one would register it.
func findHooks(conn driver.Conn) hookInstaller {
	level := []driver.Conn{conn}
	for range maxWrappers {
		var next []driver.Conn
		for _, c := range level {
			for _, find := range []func(driver.Conn) hookInstaller{moderncHooks, mattnHooks, ncrucesHooks, glebarezHooks} {
				if install := find(c); install != nil {
					return install
				}
			}
			next = append(next, wrappedConns(c)...)
		}
		level = next
	}
	return nil
}

// wrappedConns returns the connections in the fields of a wrapper. Package driver has no method to
// unwrap one, and many wrappers don't export the field.
func wrappedConns(conn driver.Conn) []driver.Conn {
	wrapper := reflect.Indirect(reflect.ValueOf(conn))
	if wrapper.Kind() != reflect.Struct {
		return nil
	}
	if !wrapper.CanAddr() {
		addressable := reflect.New(wrapper.Type()).Elem()
		addressable.Set(wrapper)
		wrapper = addressable
	}
	var found []driver.Conn
	for _, field := range wrapper.Fields() {
		if field.Type().Implements(reflect.TypeFor[driver.Conn]()) && !field.IsZero() {
			readable := reflect.NewAt(field.Type(), field.Addr().UnsafePointer()).Elem()
			found = append(found, readable.Interface().(driver.Conn))
		}
	}
	return found
}

// moderncHooks needs reflection, because the methods take function types of the driver's package.
func moderncHooks(conn driver.Conn) hookInstaller {
	setCommit := setterOf[func() int32](reflect.ValueOf(conn).MethodByName("RegisterCommitHook"))
	setRollback := setterOf[func()](reflect.ValueOf(conn).MethodByName("RegisterRollbackHook"))
	if setCommit == nil || setRollback == nil {
		return nil
	}
	return func(g *guard) func() {
		setCommit(g.onCommit)
		setRollback(g.onRollback)
		return func() {
			setCommit(nil)
			setRollback(nil)
		}
	}
}

// setterOf returns a method as a function, or nil if it does not take a T.
func setterOf[T any](method reflect.Value) func(T) {
	if !method.IsValid() || method.Type().NumIn() != 1 || !reflect.TypeFor[T]().AssignableTo(method.Type().In(0)) {
		return nil
	}
	return func(v T) { method.Call([]reflect.Value{reflect.ValueOf(v)}) }
}

func mattnHooks(conn driver.Conn) hookInstaller {
	c, ok := conn.(interface {
		RegisterCommitHook(func() int)
		RegisterRollbackHook(func())
	})
	if !ok {
		return nil
	}
	return func(g *guard) func() {
		c.RegisterCommitHook(func() int { return int(g.onCommit()) })
		c.RegisterRollbackHook(g.onRollback)
		return func() {} // they go with the connection
	}
}

func ncrucesHooks(conn driver.Conn) hookInstaller {
	c, ok := conn.(interface {
		CommitHook(func() bool)
		RollbackHook(func())
	})
	if !ok {
		return nil
	}
	return func(g *guard) func() {
		c.CommitHook(func() bool { return g.onCommit() == 0 })
		c.RollbackHook(g.onRollback)
		return func() {} // they go with the connection
	}
}
