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

// CheckExported returns an error if t is a struct whose data would all be lost in JSON, because none of its fields is
// exported. If t is a pointer, slice, array or map, it checks the element type.
func CheckExported(t reflect.Type) error {
	// deepest limits how many nested pointer, slice, array or map types the loop unwraps. Without it, the loop would
	// never end for a recursive type, such as type T []T.
	const deepest = 8
	for range deepest {
		switch reflect.Zero(reflect.PointerTo(t)).Interface().(type) {
		case json.Marshaler, encoding.TextMarshaler, interface{ ProtoMessage() }:
			// Accept these types without checking their fields. A marshaler writes its own JSON, and a protobuf message
			// without exported fields has no data to lose.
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

// Unmarshal is like [json.Unmarshal], but does not round large integers that it decodes into a value of type any. An
// integer whose digits a float64 would change becomes a [json.Number] there. Other numbers still become float64, even
// in the same document. into must point to a zero value.
func Unmarshal(doc []byte, into any) error {
	if isFlat(reflect.TypeOf(into)) || !hasWideInteger(doc) {
		return json.Unmarshal(doc, into)
	}
	decoder := json.NewDecoder(bytes.NewReader(doc))
	decoder.UseNumber()
	if err := decoder.Decode(into); err != nil {
		return err
	}
	restoreFloats(reflect.ValueOf(into))
	return nil
}

// isFlat reports whether t is a pointer to a struct that has only numbers, strings and booleans, as most job payloads
// do.
func isFlat(t reflect.Type) bool {
	if t == nil || t.Kind() != reflect.Pointer || t.Elem().Kind() != reflect.Struct {
		return false
	}
	for field := range t.Elem().Fields() {
		if !isScalar(field.Type.Kind()) {
			return false
		}
	}
	return true
}

func isScalar(kind reflect.Kind) bool { return kind <= reflect.Complex128 || kind == reflect.String }

// restoreFloats converts each [json.Number] that is held in an interface inside v to a float64. It leaves a number
// unconverted if the conversion would change an integer's digits, or overflow.
func restoreFloats(v reflect.Value) {
	if !v.IsValid() || !mayHoldInterface(v.Type()) {
		return
	}
	switch v.Kind() {
	case reflect.Interface:
		if !v.IsNil() && v.CanSet() {
			v.Set(reflect.ValueOf(withFloats(v.Interface())))
		}
	case reflect.Pointer:
		restoreFloats(v.Elem())
	case reflect.Struct:
		for field, value := range v.Fields() {
			if field.IsExported() || field.Anonymous {
				restoreFloats(value)
			}
		}
	case reflect.Slice, reflect.Array:
		for i := range v.Len() {
			restoreFloats(v.Index(i))
		}
	case reflect.Map:
		element := reflect.New(v.Type().Elem()).Elem() // the elements of a map can't be changed in place
		for key, value := range v.Seq2() {
			element.Set(value)
			restoreFloats(element)
			v.SetMapIndex(key, element)
		}
	}
}

// mayHoldInterface reports whether decoding JSON into a value of type t may have stored something in an interface
// inside that value. It is false if t has its own unmarshal method: that method decides how numbers are represented,
// and the values that it builds can have cycles.
func mayHoldInterface(t reflect.Type) bool {
	switch t.Kind() {
	case reflect.Interface, reflect.Struct:
	case reflect.Pointer, reflect.Slice, reflect.Array, reflect.Map:
		if isScalar(t.Elem().Kind()) {
			return false
		}
	default:
		return false
	}
	switch reflect.Zero(reflect.PointerTo(t)).Interface().(type) {
	case json.Unmarshaler, encoding.TextUnmarshaler:
		return false
	}
	return true
}

// withFloats converts each [json.Number] in a decoded JSON value to a float64. It leaves a number unconverted if it is
// an integer whose digits would change, or if it would overflow. It changes maps and slices in place.
func withFloats(value any) any {
	switch v := value.(type) {
	case json.Number:
		if isWideInteger([]byte(v)) {
			return v
		}
		if float, err := v.Float64(); err == nil {
			return float
		}
	case []any:
		for i, element := range v {
			v[i] = withFloats(element)
		}
	case map[string]any:
		for key, element := range v {
			v[key] = withFloats(element)
		}
	}
	return value
}
