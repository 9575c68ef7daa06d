package ops

import (
	"errors"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/store"
)

var errCursor = &countersign.MalformedError{Field: "after", Reason: "is not from another page"}

// isGone reports whether an error says that there is no record with some subject.
func isGone(err error) bool {
	_, isUnknown := errors.AsType[*UnknownSubjectError](err)
	_, isTooLong := errors.AsType[*countersign.LimitError](err)
	return isUnknown || isTooLong || errors.Is(err, countersign.ErrMalformed) // as the cause that an application has set itself
}

// unsupported returns the error of a db that lacks something.
func unsupported(db store.Backend, capability string) error {
	return &store.UnsupportedError{Capability: capability + " (" + port.Remedy(db) + ")"}
}
