package port

import "reflect"

// A Carrier is embedded in a store or transaction type to give the library's own packages access to its [Port], the
// internal API of the storage engine, without adding an exported method. The engine's Store and Tx embed a Carrier, and
// so does store.Wrapper. Go promotes the Carrier's unexported method to each type that embeds one of these.
type Carrier struct {
	port      Port // the storage engine's internal API; nil if the store is not built on package engine
	isChecked bool // [CheckWrapper] must not inspect the store inside this wrapper: see [Pass]
	layer     layer
	host      reflect.Type // the type engine.Store or engine.Tx if that type has created this Carrier, or else nil
}

// A layer classifies a store or transaction value by whose code its calls pass through before they reach the shared
// storage engine: only this library's, a third-party backend's, or a user's wrapper's.
type layer int

const (
	// builtIn means that calls pass through this library's code only. The value is the storage engine's own Store or
	// Tx, a backend that embeds [Unwrapped], or the store.Database of such a backend.
	builtIn layer = iota
	outside       // a database backend that embeds the storage engine but not [Unwrapped], such as a third party's
	wrapped       // a user's wrapper around a store or transaction, which may intercept its calls
)

func (c Carrier) carried() Carrier { return c }

// Carry returns the Carrier that the storage engine's Store or Tx embeds, so that [Of] can find its internal API p. The
// type parameter Host is that embedding type.
func Carry[Host any](p Port) Carrier { return Carrier{port: p, host: reflect.TypeFor[Host]()} }

// Unwrapped marks the type T, which embeds it, as a database backend that hides none of the storage engine's data, so
// that the library may bypass T and call the engine directly. A wrapper that embeds T inherits the marker, but its type
// argument is still T and not the wrapper's type, so the wrapper does not count as marked.
type Unwrapped[T any] struct{}

func (Unwrapped[T]) unwrappedType() reflect.Type { return reflect.TypeFor[T]() }

// Wrap returns the Carrier that a store.Wrapper around db embeds. It gives access to the internal engine API of db, and
// records that a user's wrapper may intercept calls.
func Wrap(db any) Carrier { return Carrier{port: Of(db), layer: wrapped} }

// Copy returns the Carrier for one of the library's own types that forwards to db and overrides none of its methods.
// That type then gives access to the internal engine API of db, and counts as a user's wrapper only if db does.
func Copy(db any) Carrier { return Carrier{port: Of(db), layer: layerOf(db)} }

// Pass returns the Carrier for one of the library's own wrappers around db, which gives access to the internal engine
// API of db. [CheckWrapper] accepts that wrapper without inspecting db, so use Pass only if db was checked already, or
// needs no check.
func Pass(db any) Carrier { return Carrier{port: Of(db), layer: wrapped, isChecked: true} }

func carrierOf(db any) Carrier {
	c, ok := db.(interface{ carried() Carrier })
	if !ok {
		return Carrier{}
	}
	defer func() { _ = recover() }() // ignore the panic if db is or embeds a nil *Store; other calls reject such a db
	return c.carried()
}

// Of returns the storage engine's internal API (the [Port]) behind the store or transaction db, or nil if db is not
// built on package engine.
func Of(db any) Port { return carrierOf(db).port }

// Require returns the storage engine's internal API behind db, as the interface P. Unlike [Of], it fails with a
// [*HiddenError] if db is not built on package engine, or if a wrapper hides the engine.
func Require[P Port](db any) (P, error) {
	p, ok := Of(db).(P)
	if !ok {
		return p, &HiddenError{Remedy: Remedy(db)}
	}
	return p, nil
}

// IsUnwrapped reports whether only this library's code stands between db and the storage engine: db is the engine's own
// Store or Tx, a backend that embeds [Unwrapped], or the store.Database of such a backend. Check it before a fast path
// that skips a store method, because a user's wrapper could override that method to hide data.
func IsUnwrapped(db any) bool { return layerOf(db) == builtIn }

// HasWrapper reports whether the store db is a wrapper that is built on store.Wrapper. It is false for a wrapper that
// embeds a database backend directly.
func HasWrapper(db any) bool { return carrierOf(db).layer == wrapped }

// OfBackend returns the storage engine's internal API behind db, or nil if a user's wrapper stands between db and the
// engine. Unlike [IsUnwrapped], it also accepts the stores and transactions of third-party backends.
func OfBackend(db any) Port {
	if layerOf(db) == wrapped {
		return nil
	}
	return Of(db)
}

// layerOf classifies the store or transaction db as one of the library's own, a third-party backend's, or a user's
// wrapper. The embedded [Carrier] records a class, but a wrapper that embeds a backend inherits that backend's Carrier,
// so layerOf also checks the dynamic type of db. It recognises a third-party backend by its embedding engine.Store or
// engine.Tx directly.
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

// markOf returns the type argument T of the [Unwrapped] marker that db embeds, directly or through other types, or nil
// if db has no such marker.
func markOf(db any) reflect.Type {
	marked, ok := db.(interface{ unwrappedType() reflect.Type })
	if !ok {
		return nil
	}
	// The call panics if db embeds the marker through a nil pointer, while another embedded store provides its Carrier.
	// Treat such a db as unmarked.
	defer func() { _ = recover() }()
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
