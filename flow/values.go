package flow

import (
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"sync"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/jsonvalue"
	"github.com/countersign/countersign/internal/port/flowstore"
)

// A shape is what the checks of values need to know about a type.
type shape struct {
	fields jobstep.Fields
	err    error // if no value of the type can be stored
}

// shapes has the *shape of each [reflect.Type]. Each run asks for those of all its steps.
var shapes sync.Map

func shapeOf[T any]() *shape {
	if known, ok := shapes.Load(reflect.TypeFor[T]()); ok {
		return known.(*shape) //nolint:forcetypeassert // it has nothing else
	}
	s := &shape{fields: jobstep.ComparedFields[T]()}
	_, s.err = jobstep.FormOf[T]()
	shapes.Store(reflect.TypeFor[T](), s)
	return s
}

// checkStorable returns an error if no value of a type can be stored.
func checkStorable[T any]() error { return shapeOf[T]().err }

// decodeStored returns a stored value, if it fits the type. The error is a clause about the value.
func decodeStored[T any](text []byte) (T, error) {
	value, _, err := decodeAndCompare[T](text)
	return value, err
}

// decodeAndCompare is [decodeStored] that also returns a non-zero field which the type lacks, or "".
func decodeAndCompare[T any](text []byte) (value T, unknownField string, err error) {
	var none T
	if err := jsonvalue.Unmarshal(text, &value); err != nil {
		return none, "", fmt.Errorf("does not fit %T: %w", value, err)
	}
	rename, isRenamed := shapeOf[T]().fields.FindRenamed(text)
	if isRenamed {
		return none, "", fmt.Errorf("does not fit %T: it has the field %.80q, which the type lacks, and lacks %.80q", value, rename.Stored, rename.Wanted)
	}
	return value, rename.Stored, nil
}

// encodeValue returns a result as JSON, if it can be stored and read back.
func encodeValue[T any](value T) ([]byte, error) {
	return jobstep.EncodeWithin(value, flowstore.MaxValueBytes)
}

// encodeAs is [encodeValue] for a signal or a status. Its errors call the value by that name.
func encodeAs[T any](field string, value T) ([]byte, error) {
	text, err := encodeValue(value)
	if limit, isLimit := errors.AsType[*countersign.LimitError](err); isLimit {
		limit.Field = field
	}
	if malformed, isMalformed := errors.AsType[*countersign.MalformedError](err); isMalformed {
		malformed.Field = field
	}
	return text, err
}

// encodeInput returns the input of a flow as JSON, if its handler will be able to read it.
func encodeInput[In any](input In) ([]byte, error) {
	text, err := json.Marshal(&input) // its methods may have a pointer receiver
	if err == nil {
		err = json.Unmarshal(text, new(In))
	}
	if err != nil {
		return nil, &countersign.MalformedError{Field: "flow's input", Reason: fmt.Sprintf("can't be stored as JSON and read back: %v", err)}
	}
	return text, nil
}
