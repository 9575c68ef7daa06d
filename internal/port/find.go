package port

import (
	"reflect"
	"unsafe"
)

// A db is a store, a transaction, or a user's wrapper of one. There are three kinds of wrappers:
//
//  1. A whole one embeds a backend or a store.Wrapper, and has all methods.
//  2. One that embeds an interface, such as store.Backend, has only the methods of that. [As] and [Of] look into the embedded
//     field, and so find what Go would have promoted if the interface had it. They make no call, so the wrapper notices nothing.
//  3. One that has its stores in named fields can change them at any time, or choose among them. Only a call shows where it leads:
//     [Reach] and [Follow] put a probe into the context, and the engine answers with [Offer].
//
// Any wrapper can override its methods to choose among stores. So the probe is left out only if there can be no other: see [onlyPort].
//
// A wrapper can also be a guard, or lead each call to the transaction of its context. So a request of a user or an operator that
// writes is never made with As. If the wrapper lacks the method, the request is refused, and the error has the [Remedy].
//
// Choose by what the wrapper must be able to do:
//
//   - Nothing, because any store that it embeds will do: [As] for a public interface, and [Of] for the port.
//   - Choose the store: [Reach] for a read, and [ReachForWrite] for a write. If you make a public call anyway, use
//     [Follow], or [FollowQueues] to learn the scope too.
//   - Refuse a request by leaving methods out: [Carried].
//   - See every call: take a shortcut only with [OfBackend]. If the shortcut skips a call with which a wrapper hides
//     or redirects data, ask [IsUnwrapped], because a wrapper that embeds engine.Store looks like an outside backend.

// As returns db as an I, or else the store that db embeds. It finds nothing if db embeds several different stores that are an I.
func As[I any](db any) (I, bool) {
	found, ok := find(db, func(inner any) bool {
		_, ok := inner.(I)
		return ok
	}, maxWrappers).(I)
	return found, ok
}

// Of returns the port of db or of the store that it embeds, or nil.
func Of(db any) Port {
	return Carried(find(db, func(inner any) bool { return Carried(inner) != nil }, maxWrappers))
}

// Carried returns the port that db carries itself, or nil.
func Carried(db any) Port {
	c, ok := db.(carrier)
	if !ok {
		return nil
	}
	defer func() { _ = recover() }() // db is or embeds a nil *Store, which other calls refuse
	return c.carriedPort()
}

// maxWrappers bounds the search, since wrappers can point at each other.
const maxWrappers = 16

// find returns db if it fits, or else the outermost value in its embedded fields that fits, or nil.
func find(db any, fits func(inner any) bool, depth int) (found any) {
	if fits(db) {
		return db
	}
	if depth == 0 {
		return nil
	}
	for _, embedded := range embeddedIn(db) {
		inner := find(embedded, fits, depth-1)
		switch {
		case inner == nil:
		case found == nil:
			found = inner
		case Of(found) == nil || Of(found) != Of(inner):
			return nil
		}
	}
	return found
}

// embeddedIn returns the values of the embedded fields of a wrapper, and pointers to those that are structs. It reads no
// other field, because calls may change those meanwhile.
func embeddedIn(wrapper any) []any {
	value := reflect.Indirect(reflect.ValueOf(wrapper))
	if value.Kind() != reflect.Struct {
		return nil
	}
	if !value.CanAddr() {
		addressable := reflect.New(value.Type()).Elem()
		addressable.Set(value)
		value = addressable
	}
	var all []any
	for i := range value.NumField() {
		if !value.Type().Field(i).Anonymous {
			continue
		}
		// Users often embed an interface of their own whose name is not exported. Package reflect gives out such a field only by
		// its address.
		field := value.Field(i)
		address := reflect.NewAt(field.Type(), unsafe.Pointer(field.UnsafeAddr())) //nolint:gosec // it has the field's own type
		switch field.Kind() {                                                      //nolint:exhaustive // no other kind has a store
		case reflect.Struct:
			all = append(all, address.Interface())
		case reflect.Interface, reflect.Pointer:
			if inner := address.Elem().Interface(); !IsNil(inner) {
				all = append(all, inner)
			}
		}
	}
	return all
}

// IsNil reports whether v is nil, or a nil pointer.
func IsNil(v any) bool {
	value := reflect.ValueOf(v)
	return v == nil || (value.Kind() == reflect.Pointer && value.IsNil())
}
