package port

import "reflect"

// A Carrier is embedded in a store or transaction type to give the library's own packages access to its [Port], the
// internal API of the storage engine, without adding an exported method. The engine's Store and Tx embed a Carrier, and
// so does store.Wrapper. Go promotes the Carrier's unexported method to each type that embeds one of these.
type Carrier struct {
	port Port // the storage engine's internal API; nil if the store is not built on package engine
	// isChecked exempts a store wrapper from [CheckWrapper], the check that a wrapper does not hide the storage
	// engine's internal API. [Pass] sets it, for the library's own wrappers.
	isChecked bool
	layer     layer
	// host is the type of the struct that this Carrier was made for: the storage engine's Store or Tx. It is nil in a
	// Carrier that was made for a wrapper.
	host reflect.Type
}

// A layer says who can intercept the calls to a store or transaction before they reach the storage engine. That is only
// this library, a third-party database backend, or a user's wrapper.
type layer int

const (
	// builtIn means that a store or transaction consists only of this library's code, so nobody else can intercept its
	// calls. That is true of:
	//
	//   - the storage engine's own Store and Tx,
	//   - a database backend that embeds the marker [Unwrapped], and
	//   - the store.Database of such a backend.
	builtIn layer = iota
	outside       // a database backend that embeds the storage engine but not [Unwrapped], such as a third party's
	wrapped       // a user's wrapper around a store or transaction, which may intercept its calls
)

func (c Carrier) carried() Carrier { return c }

// Carry returns a Carrier that holds p, the storage engine's internal API. The engine's Store and Tx embed the result,
// so that other packages of the library can get p from them with [Of]. Host is a pointer to the embedding type,
// for the reason that [marker] gives.
func Carry[Host any](p Port) Carrier { return Carrier{port: p, host: reflect.TypeFor[Host]().Elem()} }

// Unwrapped is a marker that allows the library to skip a database backend's methods, and call the storage engine
// directly. A backend of type T embeds Unwrapped[T] to promise that its methods hide none of the engine's data.
//
// The marker counts only for T itself. A user's wrapper that embeds the backend has another type, so its methods are
// never skipped.
type Unwrapped[T any] = marker[*T]

// A marker remembers the type that P points to. P is a pointer because all pointers share one instance of generic code.
// With a struct, every package that uses the backend would compile all of that struct's promoted methods again.
type marker[P any] struct{}

func (marker[P]) unwrappedType() reflect.Type { return reflect.TypeFor[P]().Elem() }

// Wrap returns the Carrier that a store.Wrapper around db embeds. It gives access to the internal engine API of db, and
// records that a user's wrapper may intercept calls.
func Wrap(db any) Carrier { return Carrier{port: Of(db), layer: wrapped} }

// Copy returns a Carrier that exposes the storage engine's internal API behind the store db. A library type that only
// forwards calls to db embeds the result. [IsUnwrapped], the check for user code around a store, then gives the same
// answer for that type as for db.
func Copy(db any) Carrier { return Carrier{port: Of(db), layer: layerOf(db)} }

// Pass returns a Carrier that exposes the storage engine's internal API behind the store db. One of the library's own
// wrappers around db embeds the result.
//
// That wrapper then skips [CheckWrapper], the check that a wrapper does not hide the internal API. So use Pass only if
// db has passed that check, or needs none.
func Pass(db any) Carrier { return Carrier{port: Of(db), layer: wrapped, isChecked: true} }

func carrierOf(db any) Carrier {
	c, ok := db.(interface{ carried() Carrier })
	if !ok {
		return Carrier{}
	}
	// Return the zero Carrier if db is a nil *Store or embeds one, which makes the call below panic. Other calls reject
	// such a db.
	defer func() { _ = recover() }()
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

// layerOf classifies the store or transaction db as the library's own, a third-party database backend, or a user's
// wrapper. A third-party backend is a type that embeds engine.Store or engine.Tx directly, without the marker
// [Unwrapped].
//
// layerOf inspects the type of db by reflection. The embedded [Carrier] alone can't tell a backend from its wrapper,
// because the wrapper inherits the backend's Carrier.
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

// markOf returns T if the store db embeds Unwrapped[T], directly or indirectly, and nil otherwise. With that marker, a
// database backend of type T allows the library to skip its methods and call the storage engine directly.
func markOf(db any) reflect.Type {
	marked, ok := db.(interface{ unwrappedType() reflect.Type })
	if !ok {
		return nil
	}
	// Return nil if unwrappedType panics. That happens if db inherits the method through an embedded pointer that is
	// nil.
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
