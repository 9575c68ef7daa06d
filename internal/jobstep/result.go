package jobstep

import (
	"encoding/json"
	"errors"
	"fmt"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jsonvalue"
	"github.com/countersign/countersign/receipt"
)

// Encode returns a result as JSON, if it can be stored and read back.
func Encode[T any](result T) ([]byte, error) { return EncodeWithin(result, receipt.MaxResponseBytes) }

// EncodeWithin is [Encode] with another limit.
func EncodeWithin[T any](result T, maxBytes int) ([]byte, error) {
	if err := checkExported[T](); err != nil {
		return nil, err
	}
	text, err := json.Marshal(&result) // its methods may have a pointer receiver
	if err == nil {
		err = json.Unmarshal(text, new(T))
	}
	switch {
	case err != nil:
		return nil, &countersign.MalformedError{Field: "result", Reason: fmt.Sprintf("can't be stored as JSON and read back: %v", err)}
	case len(text) > maxBytes:
		return nil, &countersign.LimitError{Field: "result", Unit: "bytes", Limit: int64(maxBytes), Actual: int64(len(text))}
	}
	return text, nil
}

func checkExported[T any]() error {
	if err := jsonvalue.CheckExported[T](); err != nil {
		return &countersign.MalformedError{Field: "result", Reason: "can't be stored as JSON: " + err.Error()}
	}
	return nil
}

// Decode returns the result of a step that is done or erased. Without a stored result, an operator's evidence stands for it. If
// that can't be decoded, or T knows none of its fields, the error is a [*MisfitError].
func Decode[T any](s Step) (T, error) {
	var result, none T
	var err error
	switch {
	case s.State == Erased:
		return none, errors.New("its result was erased")
	case s.Kind == Sleep:
		return none, errors.New("it was a sleep, which has no result")
	case s.Result != nil:
		result, err = decodeResult[T](s.Result)
	case s.Evidence != "":
		result, err = decodeEvidence[T](s.Evidence)
	default:
		return none, errors.New("the call has happened, and its result could not be stored")
	}
	if err != nil {
		return none, &MisfitError{fmt.Errorf("its stored result does not fit %T: %w", result, err)}
	}
	return result, nil
}

func decodeResult[T any](text []byte) (result T, err error) {
	if err := jsonvalue.Unmarshal(text, &result); err != nil {
		return result, err
	}
	if field := findForeign[T](text); field != "" {
		return result, fmt.Errorf("the type has none of its fields, such as %.80q", field)
	}
	return result, nil
}
