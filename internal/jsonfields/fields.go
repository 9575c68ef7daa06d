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

// HasAllNames reports whether each name in a valid JSON value is exactly that of a field. Then nothing was renamed. It
// allocates nothing, and is several times as fast as [Fields.FindRenamed].
func (f Fields) HasAllNames(text []byte) bool {
	if f == nil {
		return true
	}
	var room [2 * deepestCompared]Fields
	open := room[:0] // the fields of the arrays and objects around the next value, whose own fields are f
	for i := 0; i < len(text); i++ {
		switch text[i] {
		case '{', '[':
			open = append(open, f)
		case '}', ']':
			if len(open) == 0 {
				return false
			}
			f, open = open[len(open)-1], open[:len(open)-1]
		case '"':
			start := i + 1
			i = endOfString(text, start)
			if len(open) == 0 || !isFollowedByColon(text, i) {
				continue
			}
			object := open[len(open)-1]
			var isKnown bool
			if f, isKnown = object[string(text[start:i])]; !isKnown {
				f, isKnown = object[anyKey]
			}
			if !isKnown && object != nil {
				return false
			}
		}
	}
	return true
}

// endOfString returns the index of the quote that ends a string whose content begins at start.
func endOfString(text []byte, start int) int {
	i := start
	for ; i < len(text) && text[i] != '"'; i++ {
		if text[i] == '\\' {
			i++
		}
	}
	return i
}

func isFollowedByColon(text []byte, i int) bool {
	for i++; i < len(text); i++ {
		if text[i] > ' ' {
			return text[i] == ':'
		}
	}
	return false
}

// IsPromoting reports whether a field is an embedded struct whose fields package json encodes in its place.
func IsPromoting(field reflect.StructField) bool {
	_, isPromoting := nameOf(field)
	return isPromoting
}

// Ambiguous returns the fields of a struct that package json leaves out because they share a name and none of them
// wins, such as the IDs of two embedded structs. Each Index is the whole path from t.
func Ambiguous(t reflect.Type) (ambiguous []reflect.StructField) {
	seen := map[reflect.Type]bool{}
	taken := map[string]bool{} // the names of the outer levels, which hide those of deeper ones
	for level := []reflect.StructField{{Type: t}}; len(level) > 0; {
		for _, embedded := range level {
			seen[embedded.Type] = true
		}
		var named []reflect.StructField
		named, level = fieldsOf(level)
		level = slices.DeleteFunc(level, func(embedded reflect.StructField) bool { return seen[embedded.Type] })
		rivals := map[string][]reflect.StructField{}
		for _, field := range named {
			name, _ := nameOf(field)
			rivals[name] = append(rivals[name], field)
		}
		for _, field := range named {
			name, _ := nameOf(field)
			if !taken[name] && len(rivals[name]) > 1 && countTagged(rivals[name], name) != 1 {
				ambiguous = append(ambiguous, rivals[name]...)
			}
			taken[name] = true
		}
	}
	return ambiguous
}

// fieldsOf returns the fields of some structs that have a JSON name, and the structs that they embed.
func fieldsOf(structs []reflect.StructField) (named, embedded []reflect.StructField) {
	for _, outer := range structs {
		for field := range outer.Type.Fields() {
			field.Index = slices.Concat(outer.Index, field.Index)
			switch name, isPromoting := nameOf(field); {
			case isPromoting:
				if field.Type.Kind() == reflect.Pointer {
					field.Type = field.Type.Elem()
				}
				embedded = append(embedded, field)
			case name != "":
				named = append(named, field)
			}
		}
	}
	return named, embedded
}

// countTagged returns how many of the fields have their name from a tag.
func countTagged(fields []reflect.StructField, name string) (n int) {
	for _, field := range fields {
		if tagged, _, _ := strings.Cut(field.Tag.Get("json"), ","); tagged == name {
			n++
		}
	}
	return n
}
