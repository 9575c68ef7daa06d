package durable

import (
	"cmp"
	"reflect"
)

// isSameEvent reports whether a record has the event that the machine has just encoded. Different bytes prove nothing,
// because a codec can encrypt, and the record can have an older version.
func (h *untypedHost) isSameEvent(owner string, stored Record, encoded Payload) (bool, error) {
	if stored.Payload.Equal(encoded) {
		return true, nil
	}
	if err := h.decoders.checkVersion(owner, "event", stored); err != nil {
		return false, err
	}
	old, err := h.decoders.decode(owner, stored)
	if err != nil {
		return false, err
	}
	if stored.Payload.Version() != encoded.Version() {
		// The imported event has passed through the current codec, which may have normalised it.
		if _, normalised, err := h.roundTrip(old); err == nil {
			old = normalised
		}
	}
	imported, err := h.decoders.decode(owner, Record{Position: stored.Position, Payload: encoded})
	if err != nil {
		return false, err
	}
	return reflect.DeepEqual(old, imported) || isEquivalent(reflect.ValueOf(old), reflect.ValueOf(imported), 0), nil
}

// isEquivalent is like [reflect.DeepEqual], but ignores what can differ between two readings of one stream: the zone of
// a time, and whether an empty slice or map is nil. NaN equals NaN. Values with a cycle are never equivalent.
func isEquivalent(a, b reflect.Value, depth int) bool {
	if !haveSameType(a, b) || depth > maxLossDepth {
		return !a.IsValid() && !b.IsValid()
	}
	if first, isTime := asTime(a); isTime {
		second, _ := asTime(b)
		return first.Equal(second)
	}
	switch a.Kind() {
	case reflect.Pointer, reflect.Interface:
		return isEquivalent(a.Elem(), b.Elem(), depth+1)
	case reflect.Struct:
		for i := range a.NumField() {
			if !isEquivalent(a.Field(i), b.Field(i), depth+1) {
				return false
			}
		}
		return true
	case reflect.Slice, reflect.Array:
		for i := range min(a.Len(), b.Len()) {
			if !isEquivalent(a.Index(i), b.Index(i), depth+1) {
				return false
			}
		}
		return a.Len() == b.Len()
	case reflect.Map:
		for entry := a.MapRange(); entry.Next(); {
			if !isEquivalent(entry.Value(), b.MapIndex(entry.Key()), depth+1) {
				return false
			}
		}
		return a.Len() == b.Len()
	case reflect.Float32, reflect.Float64:
		return cmp.Compare(a.Float(), b.Float()) == 0
	case reflect.Func:
		return a.Pointer() == b.Pointer()
	default:
		return a.Equal(b)
	}
}
