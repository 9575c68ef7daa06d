package port

import "reflect"

// A Carrier is embedded in a store or transaction type to give the library's own packages access to its [Port], the
// internal API of the storage engine, without adding an exported method. The engine's Store and Tx embed a Carrier, and
// so does store.Wrapper. Go promotes the Carrier's unexported method to each type that embeds one of these.
type Carrier struct {
	port Port // the storage engine's internal API; nil if the store is not built on package engine
	// isChecked marks one of the library's own store wrappers, made with [Pass]. [CheckWrapper], which rejects wrappers
	// that hide the storage engine, accepts such a wrapper without looking inside.
	isChecked bool
	layer     layer
	// host is the type that has created this Carrier, engine.Store or engine.Tx. It is nil in the Carrier of any other
	// type, such as a wrapper.
	host reflect.Type
}

// A layer says who can intercept the calls to a store or transaction before they reach the storage engine. That is only
// this library, a third-party database backend, or a user's wrapper.
type layer int

const (
	// builtIn means that no user or third-party code can intercept calls to the store or transaction. It applies to the
	// storage engine's own Store and Tx, to a database backend that is marked with [Unwrapped], and to the
	// store.Database of such a backend.
	builtIn layer = iota
	outside       // a database backend that embeds the storage engine but not [Unwrapped], such as a third party's
	wrapped       // a user's wrapper around a store or transaction, which may intercept its calls
)

func (c Carrier) carried() Carrier { return c }

// Carry returns a Carrier that holds p, the storage engine's internal API. The engine's Store and Tx embed the result,
// so that other packages of the library can get p from them with [Of]. Host is the embedding type.
func Carry[Host any](p Port) Carrier { return Carrier{port: p, host: reflect.TypeFor[Host]()} }

// Unwrapped is a marker that a database backend of type T embeds to declare that it hides none of the storage engine's
// data. The library may then bypass the backend's methods, and call the engine directly.
//
// The marker counts only for T itself. A user's wrapper that embeds the backend has another type, and so is never
// bypassed.
type Unwrapped[T any] struct{}

func (Unwrapped[T]) unwrappedType() reflect.Type { return reflect.TypeFor[T]() }

// Wrap returns the Carrier that a store.Wrapper around db embeds. It gives access to the internal engine API of db, and
// records that a user's wrapper may intercept calls.
func Wrap(db any) Carrier { return Carrier{port: Of(db), layer: wrapped} }

// Copy returns a Carrier that gives the same access to the storage engine's internal API as the store db does. It is
// for the library's own types that only forward calls to db. Such a type counts as a user's wrapper only if db does.
func Copy(db any) Carrier { return Carrier{port: Of(db), layer: layerOf(db)} }

// Pass returns the Carrier that one of the library's own wrappers around the store db embeds. It gives access to the
// storage engine's internal API behind db. It also exempts the wrapper from [CheckWrapper], which rejects wrappers that
// hide the engine. So use Pass only if db has passed that check, or needs none.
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

// IsUnwrapped reports whether the store or transaction db is one of the library's own, with no user or third-party code
// around it. Check it before a fast path that skips a store method, because a user's wrapper could override that method
// to hide data.
//
// It is true for the storage engine's own Store and Tx, for a backend that embeds [Unwrapped], and for the
// store.Database of such a backend.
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

// layerOf reports whether the store or transaction db is the library's own, a third-party backend, or a user's wrapper.
// A type that embeds engine.Store or engine.Tx directly and lacks the [Unwrapped] marker counts as a third-party
// backend. layerOf must check the dynamic type of db, because a wrapper that embeds a backend inherits the backend's
// [Carrier], and so would look like that backend.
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

// markOf returns the type of the database backend in db that has allowed the library to bypass its methods, or nil if
// there is none. A backend of type T allows that by embedding the marker [Unwrapped] with T as its type argument.
func markOf(db any) reflect.Type {
	marked, ok := db.(interface{ unwrappedType() reflect.Type })
	if !ok {
		return nil
	}
	// Return nil if the call below panics. It does so if db embeds the marked backend as a nil pointer, and uses
	// another embedded store instead.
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
