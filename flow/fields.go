package flow

import (
	"reflect"

	"github.com/countersign/countersign/internal/jsonfields"
	"github.com/countersign/countersign/internal/untyped"
)

// This file keeps old code from losing the fields that newer code has stored, as during a rolling deployment. A field
// is unknown if a stored value has it, it is not zero, and the code's type lacks it.

// unknownFields is what a handler has not seen of the values that it has got.
type unknownFields struct {
	ofInput string         // the path of an unknown field of the input, or empty
	values  []partialValue // the signals and results that have unknown fields
}

// A partialValue is a stored signal or result that the handler has read into a type which lacks some of its fields.
type partialValue struct {
	text []byte
	into reflect.Type
}

// checkInputFields notes an unknown field of the input, which holds a strict flow at once. field can be empty.
func (f *Run) checkInputFields(field string) error {
	f.unknown.ofInput = field
	if field == "" || !f.isStrict {
		return nil
	}
	const text = "its input has the field %.80q, which this code doesn't know: it goes on with a worker whose type has that field"
	return f.holdForCode(text, field)
}

// notePartialValue notes a signal or a result with an unknown field. value points to what the handler has got of it.
func (f *Run) notePartialValue(text []byte, value any) {
	f.unknown.values = append(f.unknown.values, partialValue{text: text, into: untyped.TypeOf(value)})
}

// checkLostFields holds a flow whose next round would lack an unknown field.
//
// The run can't see what the handler copies into the next input. So a field of a signal or a result counts if the
// input's type contains the struct that lacks it. A loop that reads a part of each webhook into another type goes on.
func (f *Run) checkLostFields(inputType reflect.Type) error {
	const text = "Continue would delete the field %.80q of %s, which this code doesn't know: " +
		"it goes on with a worker whose type has that field"
	if field := f.unknown.ofInput; field != "" {
		return f.holdForCode(text, field, "its input")
	}
	if len(f.unknown.values) == 0 {
		return nil
	}
	kept := jsonfields.StructsIn(inputType)
	for _, value := range f.unknown.values {
		if field := kept.FindUnknown(value.into, value.text); field != "" {
			return f.holdForCode(text, field, "a signal or a result of the type "+value.into.String())
		}
	}
	return nil
}
