package jsonschema

import "fmt"

// SchemaError says that a text is not a valid schema, or that its evaluation could take
// too long. It unwraps to the cause, if there is one: a [*jsonvalue.SyntaxError],
// [*jsonvalue.DepthError], [*jsonvalue.ValuesError], a [*NumberError] or a
// [*PanicError].
type SchemaError struct {
	Pointer string // the JSON pointer of the error, if it is known
	Reason  string
	Err     error
}

func (e *SchemaError) Error() string {
	text := "jsonschema: " + e.Reason
	if e.Pointer != "" {
		text = fmt.Sprintf("jsonschema: at %.500s: %s", e.Pointer, e.Reason)
	}
	if e.Err != nil {
		text += ": " + e.Err.Error()
	}
	return text
}

// Unwrap returns the cause.
func (e *SchemaError) Unwrap() error { return e.Err }

// NumberError says that a number is longer than [MaxNumberLength], or has an
// exponent beyond [MaxExponent].
type NumberError struct {
	Pointer string // the JSON pointer of the number
	Offset  int    // of the number in the text
}

func (e *NumberError) Error() string {
	return fmt.Sprintf("jsonschema: offset %d: the number at %.500q is longer than %d bytes or has an exponent beyond %d",
		e.Offset, e.Pointer, MaxNumberLength, MaxExponent)
}

// WorkError says that the evaluation of a document was stopped after [MaxSteps].
type WorkError struct {
	InBatch bool // it was stopped sooner, because the reserve of its [Batch] is used up
}

func (e *WorkError) Error() string {
	if e.InBatch {
		return "jsonschema: the documents of this batch take too many steps to evaluate: send fewer at once"
	}
	return fmt.Sprintf("jsonschema: the document takes more than %d steps to evaluate", MaxSteps)
}

// PanicError says that the evaluation of a schema or a document panicked. The error
// text doesn't include Value, because that may contain a part of the document.
type PanicError struct{ Value any }

func (e *PanicError) Error() string { return "jsonschema: panic" }
