package jsonfields

import (
	"cmp"
	"encoding/json"
	"reflect"
	"strings"

	"github.com/countersign/countersign/internal/jsonvalue"
)

// Structs is a set of struct types.
type Structs map[reflect.Type]bool

// StructsIn returns the struct types that the JSON of a type can contain, at any depth and including the type itself.
func StructsIn(t reflect.Type) Structs {
	structs := Structs{}
	structs.add(t, map[reflect.Type]bool{})
	return structs
}

func (s Structs) add(t reflect.Type, visited map[reflect.Type]bool) {
	if visited[t] {
		return
	}
	visited[t] = true
	switch t.Kind() {
	case reflect.Pointer, reflect.Slice, reflect.Array, reflect.Map:
		s.add(t.Elem(), visited)
	case reflect.Struct:
		s[t] = true
		encodesItself := reflect.PointerTo(t).Implements(reflect.TypeFor[json.Marshaler]()) // and can write any field
		for field := range t.Fields() {
			if encodesItself || isEncoded(field) {
				s.add(field.Type, visited)
			}
		}
	default:
	}
}

func isEncoded(field reflect.StructField) bool {
	return (field.IsExported() || field.Anonymous) && field.Tag.Get("json") != "-"
}

// FindUnknown returns the path of a non-zero field that a JSON value has and its type t lacks, or "". It reports only
// the fields that one of the structs lacks. A struct without fields lacks none, because it stands for "no value".
func (s Structs) FindUnknown(t reflect.Type, text []byte) string {
	search := unknownSearch{structs: s}
	if search.tree.Parse(text, jsonvalue.Limits{}) != nil {
		return ""
	}
	return search.find(t, Compared(t), 0, nil)
}

// An unknownSearch walks through a JSON value, its type and the fields of that type together.
type unknownSearch struct {
	comparison
	structs Structs
}

func (u *unknownSearch) find(t reflect.Type, f Fields, value int32, path []string) string {
	if t == nil || len(f) == 0 {
		return ""
	}
	for t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	isObject := u.tree.Nodes[value].Kind == jsonvalue.Object
	for child := range u.children(value) {
		var found string
		switch {
		case t.Kind() == reflect.Slice, t.Kind() == reflect.Array:
			found = u.find(t.Elem(), f, child, path)
		case t.Kind() == reflect.Map: // its keys are data, which must not get into a log
			found = u.find(t.Elem(), f[anyKey], child, append(path, "*"))
		case isObject:
			found = u.findInMember(t, f, child, path)
		}
		if found != "" {
			return found
		}
	}
	return ""
}

// findInMember looks at one member of an object whose type is the struct t.
func (u *unknownSearch) findInMember(t reflect.Type, f Fields, member int32, path []string) string {
	name := u.name(member)
	if inner, isKnown := f.lookUp(name); isKnown {
		return u.find(typeOfField(t, name), inner, member, append(path, name))
	}
	if u.structs[t] && !u.isZero(member) {
		return pathTo(path, name)
	}
	return ""
}

// typeOfField returns the type of the least nested field of a struct that has a JSON name, or nil.
func typeOfField(t reflect.Type, name string) reflect.Type {
	var found reflect.StructField
	for _, field := range reflect.VisibleFields(t) {
		tagged, _, _ := strings.Cut(field.Tag.Get("json"), ",")
		hasName := isEncoded(field) && strings.EqualFold(cmp.Or(tagged, field.Name), name)
		if hasName && (found.Type == nil || len(field.Index) < len(found.Index)) {
			found = field
		}
	}
	return found.Type
}
