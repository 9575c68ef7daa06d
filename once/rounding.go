package once

import (
	"cmp"
	"context"
	"encoding"
	"encoding/json"
	"log/slog"
	"math"
	"reflect"
	"sync"

	"github.com/countersign/countersign/internal/jsonvalue"
	"github.com/countersign/countersign/internal/port"
)

// warnedHandlers has the names of the handlers for which this process has logged a rounded integer.
var warnedHandlers sync.Map

// warnOfRounding logs if decoding the stored text into answer has rounded an integer. An answer can't get a
// [json.Number] instead, as a job's payload does, because programs assert float64.
func warnOfRounding(ctx context.Context, handler string, stored []byte, answer any) {
	if !jsonvalue.HasWideInteger(stored) || !hasLargeUntypedFloat(reflect.ValueOf(answer)) {
		return
	}
	if _, isLogged := warnedHandlers.LoadOrStore(handler, true); isLogged {
		return
	}
	logger := cmp.Or(port.MarksOf(ctx).Service.Logger, slog.Default())
	logger.WarnContext(ctx, "once: a long integer in an answer was rounded, because a value of type any gets a float64: "+
		"return a struct with a field of an integer type", "handler", handler)
}

// hasLargeUntypedFloat reports whether a decoded value has a float64 of at least 2^53 in an interface.
func hasLargeUntypedFloat(v reflect.Value) bool {
	if !v.IsValid() || decodesItself(v.Type()) {
		return false
	}
	switch v.Kind() {
	case reflect.Interface:
		if v.Elem().Kind() == reflect.Float64 {
			return math.Abs(v.Elem().Float()) >= 1<<53
		}
		return hasLargeUntypedFloat(v.Elem())
	case reflect.Pointer:
		return hasLargeUntypedFloat(v.Elem())
	case reflect.Struct:
		for i := range v.NumField() {
			if hasLargeUntypedFloat(v.Field(i)) {
				return true
			}
		}
	case reflect.Map, reflect.Slice, reflect.Array:
		if v.Type().Elem().Kind() == reflect.Uint8 {
			return false
		}
		for _, element := range v.Seq2() {
			if hasLargeUntypedFloat(element) {
				return true
			}
		}
	}
	return false
}

// decodesItself reports whether a type has its own decoder. Its values are private, and can have cycles.
func decodesItself(t reflect.Type) bool {
	switch reflect.Zero(reflect.PointerTo(t)).Interface().(type) {
	case json.Unmarshaler, encoding.TextUnmarshaler:
		return true
	}
	return false
}
