package port

import (
	"errors"
	"fmt"
	"reflect"

	"github.com/countersign/countersign"
)

// CheckWrapper refuses a wrapper that would lose features in silence: one that embeds a store of the engine as an
// interface, which lacks the [Carrier]. Each runner and each tool calls it at its start. A type that keeps its store in
// a named field looks like an adapter, and gets what adapters get.
func CheckWrapper(db any) error {
	if Of(db) != nil {
		return nil
	}
	hasPort := func(v reflect.Value) bool { return v.Type() == carrierType && !v.Field(portField).IsNil() }
	if embeds(reflect.ValueOf(db), hasPort, maxDepth) {
		return hidesError(db, "features such as schedules, dead letters and telemetry")
	}
	return CheckTelemetry(db)
}

// CheckTelemetry is [CheckWrapper] for a caller that needs nothing but the store's telemetry.
func CheckTelemetry(db any) error {
	if _, ok := db.(observed); ok {
		return nil
	}
	hasTelemetry := func(v reflect.Value) bool {
		if v.Kind() == reflect.Struct && v.CanAddr() { // a copy would read the fields that calls change meanwhile
			v = v.Addr()
		}
		return v.CanInterface() && TelemetryOf(v.Interface()) != nil
	}
	if embeds(reflect.ValueOf(db), hasTelemetry, maxDepth) {
		return hidesError(db, "its telemetry")
	}
	return nil
}

type observed interface{ Telemetry() countersign.Telemetry }

// TelemetryOf returns the telemetry of a store, or nil.
func TelemetryOf(db any) countersign.Telemetry {
	defer func() { _ = recover() }() // a nil *Store, which other calls refuse
	if s, ok := db.(observed); ok {
		return s.Telemetry()
	}
	return nil
}

func hidesError(db any, what string) error {
	const reason = "is a %T, which hides %s, because it or a wrapper in it embeds a store as an interface: " +
		"let it embed store.Wrapper from store.Wrap, or the store's own type"
	return &countersign.MalformedError{Field: "store", Reason: fmt.Sprintf(reason, db, what)}
}

// maxDepth bounds [embeds], since wrappers can point at each other.
const maxDepth = 32

var carrierType = reflect.TypeFor[Carrier]()

// The indexes of the fields of a [Carrier]. A value from an unexported field can be read, but not converted.
const (
	portField = iota
	isCheckedField
)

// embeds reports whether v or a value in its embedded fields fits. It reads no other field, because calls may change
// those meanwhile.
func embeds(v reflect.Value, fits func(reflect.Value) bool, depth int) bool {
	switch {
	case !v.IsValid() || depth == 0:
		return false
	case fits(v):
		return true
	case v.Kind() == reflect.Interface || v.Kind() == reflect.Pointer:
		return embeds(v.Elem(), fits, depth-1)
	case v.Kind() != reflect.Struct:
		return false
	}
	found := false
	for field, value := range v.Fields() {
		if field.Type == carrierType && value.Field(isCheckedField).Bool() {
			return false
		}
		found = found || field.Anonymous && embeds(value, fits, depth-1)
	}
	return found
}

// Remedy says why db lacks something, and what the user can do about it. It is a clause for the text of an error.
func Remedy(db any) string {
	if p := Of(db); p != nil && p.IsTx() {
		return fmt.Sprintf("%T is a transaction", db)
	}
	return fmt.Sprintf("if %T wraps a store, let it embed store.Wrapper", db)
}

// A HiddenError says that a store has no port. It matches [countersign.ErrRefused] and [errors.ErrUnsupported].
type HiddenError struct{ Remedy string }

func (e *HiddenError) Error() string {
	return "countersign: the database is not built on package engine, or is hidden by a wrapper: " + e.Remedy
}

// Is reports whether target is the error's kind.
func (e *HiddenError) Is(target error) bool {
	return target == countersign.ErrRefused || target == errors.ErrUnsupported
}

// IsHidden reports whether err is a [*HiddenError].
func IsHidden(err error) bool {
	_, ok := errors.AsType[*HiddenError](err)
	return ok
}
