package flow

import (
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"sync"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/jsonfields"
	"github.com/countersign/countersign/internal/jsonvalue"
	"github.com/countersign/countersign/internal/untyped"
)

// The functions of this file take a value as a pointer in an any, so that they are compiled only once: see package [untyped].

// A shape is what the checks of values need to know about a type.
type shape struct {
	fields jsonfields.Fields
	form   jobstep.Form
	err    error // if no value of the type can be stored
}

// shapes has the *shape of each [reflect.Type]. Each run asks for those of all its steps.
var shapes sync.Map

func shapeOf(t reflect.Type) *shape {
	if known, ok := shapes.Load(t); ok {
		return known.(*shape) //nolint:forcetypeassert // it has nothing else
	}
	s := &shape{fields: jsonfields.Compared(t)}
	s.form, s.err = jobstep.FormOf(t)
	shapes.Store(t, s)
	return s
}

// checkStorable returns an error if no value of a type can be stored.
func checkStorable(t reflect.Type) error { return shapeOf(t).err }

// decodeStored reads a stored value, if it fits the type. into points to a zero value, which stays zero after an error. The error is a
// clause about the value.
func decodeStored(text []byte, into any) error {
	_, err := decodeAndCompare(text, into)
	return err
}

// decodeAndCompare is [decodeStored] that also returns a non-zero field which the type lacks, or "".
func decodeAndCompare(text []byte, into any) (unknownField string, err error) {
	if err := jsonvalue.Unmarshal(text, into); err != nil {
		return "", discardMisfit(into, err)
	}
	rename, isRenamed := shapeOf(untyped.TypeOf(into)).fields.FindRenamed(text)
	if isRenamed {
		return "", discardMisfit(into, fmt.Errorf("it has the field %.80q, which the type lacks, and lacks %.80q", rename.Stored, rename.Wanted))
	}
	return rename.Stored, nil
}

// discardMisfit clears what was decoded of a value that does not fit, and returns the clause about it.
func discardMisfit(value any, reason error) error {
	err := fmt.Errorf("does not fit %s: %w", untyped.TypeName(value), reason)
	untyped.Clear(value)
	return err
}

// encodeValue returns a result as JSON, if it can be stored and read back.
func encodeValue(value any) ([]byte, error) {
	return jobstep.EncodeWithin(value, flowstore.MaxValueBytes)
}

// encodeSignal is [encodeValue] for a signal.
func encodeSignal(value any) ([]byte, error) {
	text, err := encodeValue(value)
	return text, withField("signal", err)
}

// encodeStatus is [encodeValue] for a status. A replay compares its bytes with the stored status, which another release
// may have written. So a status keeps the escapes for HTML.
func encodeStatus(value any) ([]byte, error) {
	text, err := jobstep.EncodeWith(json.Marshal, value, flowstore.MaxValueBytes)
	return text, withField("status", err)
}

// withField lets an error of encoding call the value by another name than "result". err can be nil.
func withField(field string, err error) error {
	if limit, isLimit := errors.AsType[*countersign.LimitError](err); isLimit {
		limit.Field = field
	}
	if malformed, isMalformed := errors.AsType[*countersign.MalformedError](err); isMalformed {
		malformed.Field = field
	}
	return err
}

// encodeInput returns the input of a flow as JSON, if its handler will be able to read it.
func encodeInput(input any) ([]byte, error) {
	text, err := json.Marshal(input)
	if err == nil {
		err = json.Unmarshal(text, untyped.New(untyped.TypeOf(input)))
	}
	if err != nil {
		return nil, &countersign.MalformedError{Field: "flow's input", Reason: fmt.Sprintf("can't be stored as JSON and read back: %v", err)}
	}
	return text, nil
}

// Old code must not lose the fields that newer code has stored, as during a rolling deployment. The checks below look
// for unknown fields. A field is unknown if a stored value has it, it is not zero, and the code's type lacks it.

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
