// Package standby lets a caller and a driver agree on waiting for a database's synchronous standby.
// It uses the context and errors, because those pass through users' wrappers of a store.
package standby

import (
	"context"
	"errors"
	"sync/atomic"
)

// ErrUnconfirmed says that a result depends on a commit that a failover can still lose.
var ErrUnconfirmed = errors.New("the synchronous standby has not confirmed the commit")

type skipKey struct{}

// WithoutWaiting returns a context whose reads do not wait for the standby. It is for a caller that
// commits afterwards, because a commit confirms all earlier ones. A read that would have waited
// sets skipped.
func WithoutWaiting(ctx context.Context, skipped *atomic.Bool) context.Context {
	return context.WithValue(ctx, skipKey{}, skipped)
}

// Skip reports whether a read may return without the standby's confirmation, and records that it does.
func Skip(ctx context.Context) bool {
	skipped, ok := ctx.Value(skipKey{}).(*atomic.Bool)
	if ok {
		skipped.Store(true)
	}
	return ok
}
