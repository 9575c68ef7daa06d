package jobstep

import (
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jsonfields"
	"github.com/countersign/countersign/internal/jsonvalue"
	"github.com/countersign/countersign/internal/untyped"
)

// Answered is the evidence of a call whose result the job has got by itself. The ledger never has that result.
const Answered = "countersign/answered"

// A Note is the receipt that leads from a job to the record of its call. The store changes it together with that record.
type Note struct {
	State    State  `json:"state"`
	Evidence string `json:"evidence,omitzero"` // of an operator
	Form     Form   `json:"form"`

	// Error is what the function of a call in doubt has returned. It can quote a payload. So it is here, where pruning and erasure
	// take it with the job's steps, and not in the record, which outlives them.
	Error string `json:"error,omitzero"`
}

// DecodeNote reads a note. A damaged one says that the call may have happened.
func DecodeNote(text []byte) Note {
	note := Note{State: Open}
	if json.Unmarshal(text, &note) != nil {
		return Note{State: Open}
	}
	return note
}

// A Form tells the store which evidence of an operator can become the result of a call.
type Form struct {
	Zero    json.RawMessage   `json:"zero,omitzero"`     // the zero value of the result
	Fields  jsonfields.Fields `json:"fields,omitzero"`   // also those that the zero value omits
	TakesID bool              `json:"takes_id,omitzero"` // a bare id will do
}

// FormOf returns the form of a result, or an error if no value of the type can be stored.
func FormOf(t reflect.Type) (Form, error) {
	const longest = 2 << 10 // a form is stored with each call
	form, err := wholeFormOf(t)
	if len(form.Zero) > longest {
		form.Zero = nil
	}
	return form, err
}

// wholeFormOf is [FormOf] with a zero value of any length.
func wholeFormOf(t reflect.Type) (Form, error) {
	if err := checkExported(t); err != nil {
		return Form{}, err
	}
	shown := t
	if shown.Kind() == reflect.Pointer {
		shown = shown.Elem()
	}
	empty := reflect.New(shown)
	switch shown.Kind() { // null would say nothing
	case reflect.Slice:
		empty.Elem().Set(reflect.MakeSlice(shown, 0, 0))
	case reflect.Map:
		empty.Elem().Set(reflect.MakeMap(shown))
	}
	zero, err := json.Marshal(empty.Interface())
	if _, isHopeless := errors.AsType[*json.UnsupportedTypeError](err); isHopeless {
		return Form{}, &countersign.MalformedError{Field: "result", Reason: "can't be stored as JSON: " + err.Error()}
	}
	err = decodeEvidence("id", untyped.New(t))
	return Form{Zero: zero, Fields: jsonfields.Of(shown), TakesID: err == nil}, nil
}

// Check returns a [*countersign.MalformedError] unless the evidence can become a result.
func (f Form) Check(evidence string) error {
	if f.TakesID && !IsWhole(evidence) {
		return nil
	}
	var zero, given any
	_ = json.Unmarshal(f.Zero, &zero) // without one, all JSON fits
	if json.Unmarshal([]byte(evidence), &given) != nil || given == nil || !fits(zero, given) {
		return &countersign.MalformedError{Field: "evidence", Reason: fmt.Sprintf("must be the call's result as JSON, in the form %s", f.Zero)}
	}
	if mistake := f.Fields.FindMistyped(given); mistake != "" {
		return &countersign.MalformedError{Field: "evidence", Reason: mistake}
	}
	return nil
}

// IsWhole reports whether evidence is a JSON object or array, and not a bare id.
func IsWhole(evidence string) bool {
	evidence = strings.TrimSpace(evidence)
	return strings.HasPrefix(evidence, "{") || strings.HasPrefix(evidence, "[")
}

// fits reports whether given has the JSON types of zero. An object must have one of its fields at least.
func fits(zero, given any) bool {
	if zero == nil || given == nil {
		return true
	}
	fields, isObject := zero.(map[string]any)
	values, _ := given.(map[string]any)
	if !isObject || values == nil {
		return reflect.TypeOf(zero) == reflect.TypeOf(given)
	}
	hasField := len(fields) == 0
	for name, field := range fields {
		for key, value := range values {
			if !strings.EqualFold(name, key) {
				continue
			}
			if !fits(field, value) {
				return false
			}
			hasField = true
		}
	}
	return hasField
}

// decodeEvidence makes a result of an operator's evidence. That is JSON, or an id: the result itself if that is a string, and
// otherwise its field "id" or its only string.
func decodeEvidence(evidence string, result any) error {
	err := jsonvalue.Unmarshal([]byte(evidence), result)
	if err == nil || IsWhole(evidence) {
		return err
	}
	untyped.Clear(result)
	field := idField(reflect.ValueOf(result).Elem())
	if !field.IsValid() {
		return nil // it has no fields
	}
	quoted, _ := json.Marshal(evidence) // a string can always be encoded
	if json.Unmarshal(quoted, field.Addr().Interface()) == nil {
		return nil
	}
	return json.Unmarshal([]byte(evidence), field.Addr().Interface())
}

// idField returns the part of a result that an id sets. It is invalid if the result is an empty struct.
func idField(result reflect.Value) reflect.Value {
	if result.Kind() == reflect.Pointer {
		result.Set(reflect.New(result.Type().Elem()))
		result = result.Elem()
	}
	if result.Kind() != reflect.Struct {
		return result
	}
	if result.NumField() == 0 {
		return reflect.Value{}
	}
	var texts []reflect.Value
	for field, value := range result.Fields() {
		tag, _, _ := strings.Cut(field.Tag.Get("json"), ",")
		switch {
		case !field.IsExported() || tag == "-":
		case strings.EqualFold(field.Name, "id") || strings.EqualFold(tag, "id"):
			return value
		case value.Kind() == reflect.String:
			texts = append(texts, value)
		}
	}
	if len(texts) == 1 {
		return texts[0]
	}
	return result
}
