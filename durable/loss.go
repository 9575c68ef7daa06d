package durable

import (
	"encoding"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"math/big"
	"reflect"
	"slices"
)

// This file finds what package json drops from an event without an error. A state is computed from the decoded events, so such data
// is gone for good.
//
// The check is not for equality: a time loses its monotonic clock, an empty slice can become nil, and that is harmless. It asks
// whether something that was there is missing or has another type. It leaves out what the user has decided on: fields with the tag
// `json:"-"`, and the insides of protobuf messages and of types that encode themselves.

// maxLossDepth ends a cycle through fields that package json ignores, such as a struct that embeds a pointer to itself.
const maxLossDepth = 100

// findLosses compares an event with its decoded copy. The error is for the losses that nobody can have meant: the event's own type,
// and a struct of which nothing is stored. lost describes each other one. The texts have types and fields, but no values.
func findLosses(sent, back reflect.Value) (lost []string, err error) {
	event, decoded := indirect(sent), indirect(back)
	if !event.IsValid() {
		return nil, nil
	}
	var f lossFinder
	if decoded.IsValid() && decoded.Type() != event.Type() {
		text := fmt.Sprintf("the event's type %v comes back as %v: use the codec of durable.Types for events of several types", event.Type(), decoded.Type())
		if event.Kind() == reflect.Struct {
			return nil, errors.New(text)
		}
		f.lost = append(f.lost, text)
	}
	if err := checkNotOpaque(event); err != nil {
		return nil, err
	}
	f.compare(event, decoded, place{owner: event.Type()}, 0)
	return f.lost, nil
}

// indirect follows pointers and interfaces. The result is invalid if one is nil.
func indirect(v reflect.Value) reflect.Value {
	for v.Kind() == reflect.Pointer || v.Kind() == reflect.Interface {
		v = v.Elem()
	}
	return v
}

// checkNotOpaque returns an error if v has a struct of which package json would store nothing.
func checkNotOpaque(v reflect.Value) error {
	if t := findOpaque(v, 0); t != nil {
		return fmt.Errorf("%v has no exported field, so its data would be lost: export its fields, or give it MarshalJSON and UnmarshalJSON", t)
	}
	return nil
}

// findOpaque returns the type of a struct in v that is not zero and has no exported field, or nil.
func findOpaque(v reflect.Value, depth int) reflect.Type {
	v = indirect(v)
	if !v.IsValid() || !isComposite(v.Type()) || depth > maxLossDepth || encodesItself(v) {
		return nil
	}
	isOpaque := v.Kind() == reflect.Struct
	hasData := false
	switch v.Kind() {
	case reflect.Struct:
		for field, value := range taggedFields(v) {
			if !isEncoded(field) {
				hasData = hasData || !isEmpty(value)
				continue
			}
			isOpaque = false
			if t := findOpaque(value, depth+1); t != nil {
				return t
			}
		}
	default:
		for _, element := range v.Seq2() {
			if t := findOpaque(element, depth+1); t != nil {
				return t
			}
		}
	}
	if isOpaque && hasData {
		return v.Type()
	}
	return nil
}

// A place is the field of a struct in which a value is, however deep. It has no field for the event itself.
type place struct {
	owner reflect.Type
	field string
}

func (p place) String() string {
	if p.field == "" {
		return fmt.Sprintf("a value in the event %v", p.owner)
	}
	return fmt.Sprintf("the field %s of %v", p.field, p.owner)
}

// A lossFinder collects the descriptions of losses, each once.
type lossFinder struct{ lost []string }

func (f *lossFinder) note(at place, format string, args ...any) {
	if text := at.String() + " " + fmt.Sprintf(format, args...); !slices.Contains(f.lost, text) {
		f.lost = append(f.lost, text)
	}
}

func (f *lossFinder) compare(sent, back reflect.Value, at place, depth int) {
	sent, back = indirect(sent), indirect(back)
	if !sent.IsValid() || depth > maxLossDepth {
		return
	}
	switch {
	case back.IsValid() && back.Type() != sent.Type() && sent.Kind() == reflect.Struct:
		f.note(at, "has a %v, which comes back as %v: give it a concrete type", sent.Type(), back.Type())
	case back.Kind() == reflect.Float64 && isRounded(sent, back.Float()):
		f.note(at, "has an integer that comes back rounded: give it a concrete type")
	case isEmpty(sent):
	case encodesItself(sent):
		f.compareMarshaler(sent, back, at)
	case sent.Kind() == reflect.Struct && back.IsValid():
		f.compareFields(sent, back, depth)
	case isEmpty(back):
		f.note(at, "comes back empty: check its JSON name and its methods")
	case isComposite(sent.Type()):
		f.compareElements(sent, back, at, depth)
	}
}

func (f *lossFinder) compareFields(sent, back reflect.Value, depth int) {
	for field, value := range taggedFields(sent) {
		at := place{sent.Type(), field.Name}
		decoded := back.Field(field.Index[0])
		if isEncoded(field) {
			f.compare(value, decoded, at, depth+1)
		} else if !isEmpty(value) && isEmpty(decoded) { // UnmarshalJSON may have computed it
			f.note(at, "is not exported, so it is not stored: export it, or tag it with `json:\"-\"`")
		}
	}
}

// compareElements compares two slices, arrays or maps. In an interface, back has another type than sent.
func (f *lossFinder) compareElements(sent, back reflect.Value, at place, depth int) {
	isList := back.Kind() == reflect.Slice || back.Kind() == reflect.Array
	for key, element := range sent.Seq2() {
		switch {
		case sent.Kind() != reflect.Map && isList && int(key.Int()) < back.Len():
			f.compare(element, back.Index(int(key.Int())), at, depth+1)
		case back.Kind() == reflect.Map && key.Type() == back.Type().Key():
			if decoded := back.MapIndex(key); decoded.IsValid() { // a key such as a time need not come back equal
				f.compare(element, decoded, at, depth+1)
			}
		}
	}
}

// compareMarshaler trusts a type that encodes itself, but for two usual slips. One is a struct that has the method only because it
// embeds a type such as time.Time, so that its other fields are left out. The other is a missing method to decode.
func (f *lossFinder) compareMarshaler(sent, back reflect.Value, at place) {
	if !back.IsValid() || sent.Type() != back.Type() || sent.Kind() != reflect.Struct || isProtobuf(sent.Type()) {
		return
	}
	pointer := reflect.PointerTo(sent.Type())
	if back.IsZero() && !pointer.Implements(jsonUnmarshaler) && !pointer.Implements(textUnmarshaler) {
		f.note(at, "comes back empty, because %v has no UnmarshalJSON", sent.Type())
	}
	embedsMarshaler := false
	for field, value := range taggedFields(sent) {
		embedsMarshaler = embedsMarshaler || field.Anonymous && encodesItself(value)
	}
	if !embedsMarshaler {
		return
	}
	for field, value := range taggedFields(sent) {
		if field.IsExported() && !field.Anonymous && !isEmpty(value) && isEmpty(back.Field(field.Index[0])) {
			f.note(place{sent.Type(), field.Name}, "is not stored, because an embedded type encodes the whole struct: give that type a field name")
		}
	}
}

// taggedFields returns the fields of a struct that are meant to be stored.
func taggedFields(v reflect.Value) iter.Seq2[reflect.StructField, reflect.Value] {
	return func(yield func(reflect.StructField, reflect.Value) bool) {
		for i := range v.NumField() {
			field := v.Type().Field(i)
			if field.Name != "_" && field.Tag.Get("json") != "-" && !yield(field, v.Field(i)) {
				return
			}
		}
	}
}

// isEncoded reports whether package json looks at a field. It also takes the fields of an embedded struct of an unexported type.
func isEncoded(field reflect.StructField) bool {
	t := field.Type
	if t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	return field.IsExported() || field.Anonymous && t.Kind() == reflect.Struct
}

// isComposite reports whether a value of a type can be a struct or an interface, or have one among its elements.
func isComposite(t reflect.Type) bool {
	switch t.Kind() {
	case reflect.Struct:
		return true
	case reflect.Slice, reflect.Array, reflect.Map:
		element := t.Elem().Kind()
		return element > reflect.Complex128 && element != reflect.String // the kinds up to there are booleans and numbers
	default:
		return false
	}
}

func isEmpty(v reflect.Value) bool {
	switch v.Kind() {
	case reflect.Invalid:
		return true
	case reflect.Slice, reflect.Map:
		return v.Len() == 0
	default:
		return v.IsZero()
	}
}

// isRounded reports whether v is an integer that differs from a float. Package json decodes each number in an interface as a float.
func isRounded(v reflect.Value, decoded float64) bool {
	switch {
	case v.CanInt():
		return new(big.Float).SetInt64(v.Int()).Cmp(big.NewFloat(decoded)) != 0
	case v.CanUint():
		return new(big.Float).SetUint64(v.Uint()).Cmp(big.NewFloat(decoded)) != 0
	}
	return false
}

var (
	jsonMarshaler   = reflect.TypeFor[json.Marshaler]()
	textMarshaler   = reflect.TypeFor[encoding.TextMarshaler]()
	jsonUnmarshaler = reflect.TypeFor[json.Unmarshaler]()
	textUnmarshaler = reflect.TypeFor[encoding.TextUnmarshaler]()
	protoMessage    = reflect.TypeFor[interface{ ProtoMessage() }]()
)

// encodesItself reports whether v is a protobuf message, or package json calls a method of it. For a method with a pointer receiver,
// that needs the address, which a value in a map or an interface lacks.
func encodesItself(v reflect.Value) bool {
	t := v.Type()
	if isProtobuf(t) {
		return true
	}
	if v.CanAddr() && t.Kind() != reflect.Pointer {
		t = reflect.PointerTo(t)
	}
	return t.Implements(jsonMarshaler) || t.Implements(textMarshaler)
}

// isProtobuf reports whether t is a generated message, whose unexported fields are only caches.
func isProtobuf(t reflect.Type) bool {
	return t.Kind() == reflect.Struct && reflect.PointerTo(t).Implements(protoMessage)
}
