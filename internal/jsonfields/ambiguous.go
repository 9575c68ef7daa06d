package jsonfields

import (
	"reflect"
	"slices"
	"strings"
)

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
