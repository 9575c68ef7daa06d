package port

import (
	"reflect"
	"strings"
)

// A Forwarder is embedded in store.Wrapper. It says that the type passes every method on to the store that it embeds.
type Forwarder struct{}

func (Forwarder) forwards() {}

// isWhole reports whether db has all methods of a store, because it is one, or embeds one or a store.Wrapper.
func isWhole(db any) bool {
	switch db.(type) {
	case carrier, interface{ forwards() }:
		return true
	}
	return false
}

// onlyPort returns the port of db if that needs no probe: db is a backend, or a whole wrapper in whose fields there can be no other
// store. Else it returns nil.
func onlyPort(db any, depth int) (only Port) {
	if depth == 0 || !isWhole(db) {
		return nil
	}
	if IsUnwrapped(db) {
		return Carried(db)
	}
	for field := range typeOf(db).Fields() {
		if !field.Anonymous && canHoldStore(field.Type, map[reflect.Type]bool{}) {
			return nil
		}
	}
	for _, inner := range embeddedIn(db) {
		if !canHoldStore(reflect.TypeOf(inner), map[reflect.Type]bool{}) {
			continue
		}
		p := onlyPort(inner, depth-1)
		if p == nil || (only != nil && p != only) {
			return nil
		}
		only = p
	}
	return only
}

// typeOf returns the type of db, or that to which it points.
func typeOf(db any) reflect.Type {
	t := reflect.TypeOf(db)
	if t.Kind() == reflect.Pointer {
		return t.Elem()
	}
	return t
}

// isBackend reports whether a type is of package store or of one below it. Those have one store, although some have two handles of it.
func isBackend(t reflect.Type) bool {
	return strings.HasPrefix(t.PkgPath()+"/", "github.com/countersign/countersign/store/")
}

// canHoldStore is false only for a type that is made of numbers and texts, such as a counter or a mutex. Every store has an interface
// in it.
func canHoldStore(t reflect.Type, seen map[reflect.Type]bool) bool {
	if seen[t] {
		return false
	}
	seen[t] = true
	switch t.Kind() {
	case reflect.Interface, reflect.Func, reflect.UnsafePointer:
		return true
	case reflect.Pointer, reflect.Slice, reflect.Array, reflect.Chan:
		return canHoldStore(t.Elem(), seen)
	case reflect.Map:
		return canHoldStore(t.Key(), seen) || canHoldStore(t.Elem(), seen)
	case reflect.Struct:
		for field := range t.Fields() {
			if canHoldStore(field.Type, seen) {
				return true
			}
		}
		return false
	default:
		return false
	}
}

// IsUnwrapped reports whether db is one of our backends itself, or the store.Database of one.
func IsUnwrapped(db any) bool { return Carried(db) != nil && isBackend(typeOf(db)) }
