package port

import (
	"path"
	"slices"
)

// OfBackend returns the port of db if no user's wrapper stands between db and the engine, and otherwise nil. Unlike
// [IsUnwrapped], it also accepts the stores and transactions of backends from outside. Those embed a type of package
// engine directly, whereas a wrapper embeds a backend.
func OfBackend(db any) Port {
	if !leadsStraightToEngine(db) {
		return nil
	}
	return Of(db)
}

func leadsStraightToEngine(db any) bool {
	switch {
	case IsNil(db):
		return false
	case IsUnwrapped(db):
		return true
	case isBackend(typeOf(db)): // a store.Database, or the store.Wrapper in it
		return slices.ContainsFunc(embeddedIn(db), leadsStraightToEngine)
	}
	return Carried(db) != nil && slices.ContainsFunc(embeddedIn(db), func(inner any) bool {
		return IsUnwrapped(inner) && path.Base(typeOf(inner).PkgPath()) == "engine"
	})
}
