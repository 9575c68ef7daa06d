package handlertx

import (
	"context"
	"sync/atomic"
)

// A Caller says on whose behalf a transaction or a request runs. It is a context value, because it has to cross a
// user's handler and a user's InTx on its way from a runner to the store.
type Caller struct {
	// IsHandler says that the library begins the transaction for one message or job. A sharded store then takes no
	// snapshot of all shards, whose cost would grow with their number.
	IsHandler bool
	// IsLeased says that another process may take the work over after the context's deadline, so a server may end the
	// transaction then.
	IsLeased bool
	// ReadsAhead says that a read precedes the handler, but not in a run that follows the handler's error. So such a run
	// can begin with the handler's SET TRANSACTION.
	ReadsAhead bool
	// Endings learns whether a handler has called Commit or Rollback on the handle of its transaction.
	Endings *Endings
	// IsLastRun reports whether the running handler can't be repeated. Its requests then make no guess that another run
	// would correct.
	IsLastRun func() bool
	// Waits learns whether the handler's requests have waited in vain for the store. It is nil unless a runner calls.
	Waits *Waits
}

// Waits is what a store has noted about the requests of one call of a handler: see runner.Starvation.
type Waits struct {
	InVain    atomic.Bool // a request has waited in vain for a connection or the write lock
	ForItself atomic.Bool // the handler itself held that lock
	ByOthers  atomic.Bool // another request has waited for that lock while the handler held it
}

type callerKey struct{}

// A callerContext contains its value, so that it takes one allocation.
type callerContext struct {
	context.Context
	caller Caller
}

// Value implements [context.Context].
func (c *callerContext) Value(key any) any {
	if key == (callerKey{}) {
		return &c.caller
	}
	return c.Context.Value(key)
}

// WithCaller returns a context that has the caller of ctx, as change leaves it.
func WithCaller(ctx context.Context, change func(*Caller)) context.Context {
	changed := &callerContext{Context: ctx, caller: CallerOf(ctx)}
	change(&changed.caller)
	return changed
}

// CallerOf returns the caller of a context, or the zero value.
func CallerOf(ctx context.Context) Caller {
	if c, ok := ctx.Value(callerKey{}).(*Caller); ok {
		return *c
	}
	return Caller{}
}
