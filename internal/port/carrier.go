package port

import "reflect"

// A Carrier gives the type that embeds it a port, and no exported method. The engine's Store and Tx embed one, and so
// does store.Wrapper. Go promotes its method to each type that embeds one of these.
type Carrier struct {
	port      Port // nil if the store is not built on the engine
	isChecked bool // see [Pass]
	layer     layer
	host      reflect.Type // the engine's Store or Tx, if that has made the carrier
}

// A layer says whose code stands between a value and the engine.
type layer int

const (
	builtIn layer = iota // the engine's own types, a backend that is marked as Unwrapped, or its store.Database
	outside              // any other backend
	wrapped              // a user's wrapper
)

func (c Carrier) carried() Carrier { return c }

// Carry returns the carrier of a port. Host is the engine's type that embeds it.
func Carry[Host any](p Port) Carrier { return Carrier{port: p, host: reflect.TypeFor[Host]()} }

// Unwrapped marks the type T, which embeds it, as a backend that hides none of the engine's data. Go also promotes the
// mark to a wrapper that embeds T, but it still names T there, and so does not count.
type Unwrapped[T any] struct{}

func (Unwrapped[T]) unwrappedType() reflect.Type { return reflect.TypeFor[T]() }

// Wrap returns the carrier of a store.Wrapper of db.
func Wrap(db any) Carrier { return Carrier{port: Of(db), layer: wrapped} }

// Copy returns the carrier for a type of ours that stands for db, and overrides none of its methods.
func Copy(db any) Carrier { return Carrier{port: Of(db), layer: layerOf(db)} }

// Pass returns the carrier for a wrapper of ours whose db was checked already, or is to be taken as it is.
// [CheckWrapper] does not look behind it.
func Pass(db any) Carrier { return Carrier{port: Of(db), layer: wrapped, isChecked: true} }

func carrierOf(db any) Carrier {
	c, ok := db.(interface{ carried() Carrier })
	if !ok {
		return Carrier{}
	}
	defer func() { _ = recover() }() // db is or embeds a nil *Store, which other calls refuse
	return c.carried()
}

// Of returns the port of db, or nil if db is not built on the engine.
func Of(db any) Port { return carrierOf(db).port }

// Require is [Of] for a caller that can't do without the engine. The error is a [*HiddenError].
func Require[P Port](db any) (P, error) {
	p, ok := Of(db).(P)
	if !ok {
		return p, &HiddenError{Remedy: Remedy(db)}
	}
	return p, nil
}

// IsUnwrapped reports whether db is marked as [Unwrapped], or is the store.Database of such a backend. Ask it before a
// shortcut that skips a call with which a wrapper can hide data.
func IsUnwrapped(db any) bool { return layerOf(db) == builtIn }

// HasWrapper reports whether db reaches the engine through a store.Wrapper, and not by embedding a backend.
func HasWrapper(db any) bool { return carrierOf(db).layer == wrapped }

// OfBackend returns the port of db if no user's wrapper stands between db and the engine, and otherwise nil. Unlike
// [IsUnwrapped], it also accepts the stores and transactions of backends from outside.
func OfBackend(db any) Port {
	if layerOf(db) == wrapped {
		return nil
	}
	return Of(db)
}

// layerOf returns whose code stands between db and the engine. It goes by the type too, because a wrapper that embeds a
// backend has that backend's carrier. A backend from outside embeds the engine's Store or Tx directly.
func layerOf(db any) layer {
	c := carrierOf(db)
	if c.port == nil {
		return wrapped
	}
	t := elemOf(reflect.TypeOf(db))
	if t == c.host || t == markOf(db) {
		return c.layer
	}
	for field := range t.Fields() {
		if field.Anonymous && elemOf(field.Type) == c.host {
			return max(c.layer, outside)
		}
	}
	return wrapped
}

// markOf returns the type that the nearest [Unwrapped] in db names, or nil.
func markOf(db any) reflect.Type {
	marked, ok := db.(interface{ unwrappedType() reflect.Type })
	if !ok {
		return nil
	}
	defer func() { _ = recover() }() // the mark is behind a nil pointer, beside another store that has the carrier
	return marked.unwrappedType()
}

func elemOf(t reflect.Type) reflect.Type {
	if t.Kind() == reflect.Pointer {
		return t.Elem()
	}
	return t
}

// IsNil reports whether v is nil, or a nil pointer.
func IsNil(v any) bool {
	value := reflect.ValueOf(v)
	return v == nil || (value.Kind() == reflect.Pointer && value.IsNil())
}
