package jsonvalue

import (
	"bytes"
	"encoding"
	"encoding/json"
	"fmt"
	"reflect"
)

// Marshal is [json.Marshal] without the escapes for HTML, which take six bytes for each "<", ">" and "&".
func Marshal(value any) ([]byte, error) {
	var text bytes.Buffer
	encoder := json.NewEncoder(&text)
	encoder.SetEscapeHTML(false)
	err := encoder.Encode(value)
	return bytes.TrimSuffix(text.Bytes(), []byte("\n")), err
}

// CheckExported returns an error if t is a struct of which JSON keeps nothing, because none of its fields is exported.
// It also looks behind pointers, and into slices, arrays and maps.
func CheckExported(t reflect.Type) error {
	const deepest = 8 // a slice can be its own element
	for range deepest {
		switch reflect.Zero(reflect.PointerTo(t)).Interface().(type) {
		case json.Marshaler, encoding.TextMarshaler, interface{ ProtoMessage() }: // an empty message has hidden fields
			return nil
		}
		switch t.Kind() {
		case reflect.Pointer, reflect.Slice, reflect.Array, reflect.Map:
			t = t.Elem()
		case reflect.Struct:
			return checkFields(t)
		default:
			return nil
		}
	}
	return nil
}

func checkFields(t reflect.Type) error {
	hasHidden := false
	for i := range t.NumField() {
		field := t.Field(i)
		if field.IsExported() || field.Anonymous {
			return nil
		}
		hasHidden = hasHidden || field.Name != "_"
	}
	if hasHidden {
		return fmt.Errorf("%v has no exported field, so all its data would be lost", t)
	}
	return nil
}
