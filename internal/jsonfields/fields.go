// Package jsonfields compares the fields of a Go type with those of a JSON value, to notice a field that was renamed or mistyped.
package jsonfields

import (
	"cmp"
	"encoding"
	"encoding/json"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"unicode"
)

// Fields are the names that a JSON object can have, each with those of its value. An array has those of its elements. Nil allows
// all names.
type Fields map[string]Fields

const (
	anyKey = "" // stands for the keys of a map

	deepestFields  = 4
	mostFieldBytes = 2 << 10 // they are stored with each call
)

// Of returns the fields of a type, as deep as there is room for.
func Of(t reflect.Type) Fields {
	return fieldWalk{room: mostFieldBytes}.deepest(t, deepestFields)
}

// A fieldWalk gives up when it has no room left, so it also ends in recursive types.
type fieldWalk struct {
	room int
	// skipsMarshalers allows all names for a type that encodes itself. It can write fields that it does not read.
	skipsMarshalers bool
}

// deepest walks to the greatest depth for which there is room.
func (w fieldWalk) deepest(t reflect.Type, most int) Fields {
	for depth := most; depth > 0; depth-- {
		walk := w
		fields := walk.fields(t, depth)
		if walk.room >= 0 {
			return fields
		}
	}
	return nil
}

func (w *fieldWalk) fields(t reflect.Type, depth int) Fields {
	w.room--
	if depth == 0 || w.room < 0 {
		return nil
	}
	switch reflect.Zero(reflect.PointerTo(t)).Interface().(type) {
	case json.Unmarshaler, encoding.TextUnmarshaler:
		return nil
	case json.Marshaler:
		if w.skipsMarshalers {
			return nil
		}
	}
	switch t.Kind() {
	case reflect.Pointer, reflect.Slice, reflect.Array:
		return w.fields(t.Elem(), depth)
	case reflect.Map:
		return Fields{anyKey: w.fields(t.Elem(), depth-1)}
	case reflect.Struct:
		return w.structFields(t, depth)
	default:
		return nil
	}
}

func (w *fieldWalk) structFields(t reflect.Type, depth int) Fields {
	fields := Fields{}
	own := Fields{}
	for field := range t.Fields() {
		switch name, isPromoting := nameOf(field); {
		case isPromoting:
			maps.Copy(fields, w.fields(field.Type, depth))
		case name != "":
			w.room -= len(name) + len(`"":null,`)
			own[name] = w.fields(field.Type, depth-1)
		}
	}
	maps.Copy(fields, own)
	return fields
}

// nameOf returns the name of a field in JSON, or "" if it has none. isPromoting is true for an embedded struct whose
// fields appear in its place.
func nameOf(field reflect.StructField) (name string, isPromoting bool) {
	tag := field.Tag.Get("json")
	name, _, _ = strings.Cut(tag, ",")
	if strings.ContainsFunc(name, isInvalidInTag) { // package json then takes the field's own name
		name = ""
	}
	isStruct := field.Type.Kind() == reflect.Struct || field.Type.Kind() == reflect.Pointer && field.Type.Elem().Kind() == reflect.Struct
	isEmbedded := field.Anonymous && isStruct
	switch {
	case tag == "-", !isEmbedded && !field.IsExported():
		return "", false
	case isEmbedded && name == "":
		return "", true
	}
	return cmp.Or(name, field.Name), false
}

func isInvalidInTag(r rune) bool {
	return !unicode.IsLetter(r) && !unicode.IsDigit(r) && !strings.ContainsRune("!#$%&()*+-./:;<=>?@[]^_{|}~ ", r)
}

// FindMistyped describes a name in a decoded JSON value that no field has, or returns "". Such a name does no harm in an object that
// has all fields.
func (f Fields) FindMistyped(value any) string {
	if f == nil {
		return ""
	}
	elements, _ := value.([]any)
	for _, element := range elements {
		if mistake := f.FindMistyped(element); mistake != "" {
			return mistake
		}
	}
	object, _ := value.(map[string]any)
	names := slices.Sorted(maps.Keys(f))
	missing := slices.Clone(names)
	var unknown []string
	for _, key := range slices.Sorted(maps.Keys(object)) {
		matches := func(name string) bool { return name == anyKey || strings.EqualFold(name, key) }
		i := slices.IndexFunc(names, matches)
		if i < 0 {
			unknown = append(unknown, key)
			continue
		}
		if mistake := f[names[i]].FindMistyped(object[key]); mistake != "" {
			return mistake
		}
		missing = slices.DeleteFunc(missing, matches)
	}
	if len(unknown) == 0 || len(missing) == 0 {
		return ""
	}
	return fmt.Sprintf("has the field %.80q, which the call's result does not have. It lacks %s", unknown[0], strings.Join(missing, ", "))
}
