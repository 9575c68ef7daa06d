package port

import (
	"errors"
	"fmt"

	"github.com/countersign/countersign"
)

// Remedy says why db lacks something, and what the user can do about it. It is a clause for the text of an error.
func Remedy(db any) string {
	if p := Of(db); p != nil && p.IsTx() && isWhole(db) {
		return fmt.Sprintf("%T is a transaction", db)
	}
	return fmt.Sprintf("if %T wraps a store, let it embed store.Wrapper", db)
}

// A HiddenError says that no port can be reached. It matches [countersign.ErrRefused] and [errors.ErrUnsupported].
type HiddenError struct{ Remedy string }

func (e *HiddenError) Error() string {
	return "countersign: the database is not built on package engine, or is hidden by a wrapper: " + e.Remedy
}

// Is reports whether target is the error's kind.
func (e *HiddenError) Is(target error) bool {
	return target == countersign.ErrRefused || target == errors.ErrUnsupported
}

// IsHidden reports whether err is a [*HiddenError].
func IsHidden(err error) bool {
	_, ok := errors.AsType[*HiddenError](err)
	return ok
}
