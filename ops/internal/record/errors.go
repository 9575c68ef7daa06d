package record

import (
	"errors"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/store"
)

// The errors that a [Store] makes match these.
var (
	ErrUnknown = errors.New("record: there is none with this subject")
	ErrChanged = errors.New("record: it is not as it was seen")
)

// ErrCursor refuses a cursor that no page has returned.
var ErrCursor = &countersign.MalformedError{Field: "after", Reason: "is not from another page"}

// IsGone reports whether an error says that there is no record with some subject.
func IsGone(err error) bool {
	_, isTooLong := errors.AsType[*countersign.LimitError](err)
	return errors.Is(err, ErrUnknown) || isTooLong || errors.Is(err, countersign.ErrMalformed) // as the cause that an application has set itself
}

// Unsupported returns the error of a db that lacks something.
func Unsupported(db store.Backend, capability string) error {
	return &store.UnsupportedError{Capability: capability + " (" + port.Remedy(db) + ")"}
}
