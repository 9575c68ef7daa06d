package port

import "errors"

// ErrUnconfirmed says that a result depends on a commit that a failover can still lose. A driver tells its caller with an error,
// because that passes through users' wrappers of a store.
var ErrUnconfirmed = errors.New("the synchronous standby has not confirmed the commit")
