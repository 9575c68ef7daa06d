package main

import (
	"cmp"
	"go/types"
	"reflect"
	"strings"
)

// maxJSONDepth ends the description of a type that contains itself.
const maxJSONDepth = 6

// describeJSON returns the path and the type of each value that encoding/json writes for t.
func describeJSON(path string, t types.Type) []string {
	if hasMethod(t, "MarshalJSON") || hasMethod(t, "MarshalText") || strings.Count(path, ".") > maxJSONDepth {
		return []string{path + " (" + t.String() + ")"}
	}
	switch t := t.Underlying().(type) {
	case *types.Pointer:
		return describeJSON(path, t.Elem())
	case *types.Slice:
		return describeJSON(path+"[]", t.Elem())
	case *types.Map:
		return describeJSON(path+".*", t.Elem())
	case *types.Struct:
		return describeFields(path, t)
	default:
		return []string{path + " (" + t.String() + ")"}
	}
}

func describeFields(path string, object *types.Struct) []string {
	var lines []string
	for i := range object.NumFields() {
		field := object.Field(i)
		name, options, _ := strings.Cut(reflect.StructTag(object.Tag(i)).Get("json"), ",")
		switch {
		case field.Embedded() && name == "":
			lines = append(lines, describeJSON(path, field.Type())...)
		case field.Exported() && name != "-":
			fieldPath := path + "." + cmp.Or(name, field.Name())
			lines = append(lines, describeJSON(fieldPath, field.Type())...)
			if !strings.Contains(options, "omit") {
				lines = append(lines, fieldPath+" (always present)")
			}
		}
	}
	return lines
}

func hasMethod(t types.Type, name string) bool {
	return types.NewMethodSet(t).Lookup(nil, name) != nil
}
