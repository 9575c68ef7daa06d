package port

import "errors"

// ErrReadOnly matches a store.ReadOnlyError, for the packages that can't import package store.
var ErrReadOnly = errors.New("the store is read-only")
