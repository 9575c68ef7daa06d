// Package unexported has all that the Postgres backend takes from private fields of database/sql and pgx.
//
// Each function checks the names and types of its fields, and says what it returns if a release has changed them. Its callers then
// keep their guarantees. The tests of this package fail in that case, and run on each supported release of Go.
package unexported

import "reflect"

// field follows a path of field names, also through pointers. The result is invalid if one is missing.
func field(from any, path ...string) reflect.Value {
	v := reflect.ValueOf(from)
	for _, name := range path {
		v = reflect.Indirect(v)
		if v.Kind() != reflect.Struct {
			return reflect.Value{}
		}
		v = v.FieldByName(name)
	}
	return v
}

// address returns the address of a field, or nil unless it exists and has type T. from is a pointer.
func address[T any](from any, path ...string) *T {
	v := field(from, path...)
	if !v.IsValid() || v.Type() != reflect.TypeFor[T]() {
		return nil
	}
	return (*T)(v.Addr().UnsafePointer())
}
