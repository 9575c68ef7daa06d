package runner

import "errors"

// ErrReadOnly matches a store.ReadOnlyError, for the packages that can't import package store.
var ErrReadOnly = errors.New("the store is read-only")

// ErrUnconfirmed says that a result depends on a commit that a failover can still lose. A driver tells its caller with an error,
// because that passes through users' wrappers of a store.
var ErrUnconfirmed = errors.New("the synchronous standby has not confirmed the commit")
