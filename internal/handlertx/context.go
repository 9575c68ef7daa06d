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

// A bodyContext ends with the context of the caller who has begun a transaction, and has the values that the driver has added.
type bodyContext struct {
	context.Context
	ofDriver context.Context
	database any
}

// Enter returns the context for the body of a transaction. ofDriver is the one that the driver has made of the caller's, which may
// never end. database is a pointer that identifies the database.
func Enter(ofCaller, ofDriver context.Context, database any) context.Context {
	return &bodyContext{Context: ofCaller, ofDriver: context.WithoutCancel(ofDriver), database: database}
}

// IsInside reports whether ctx is that of a transaction's body on the database.
func IsInside(ctx context.Context, database any) bool {
	return ctx != nil && ctx.Value(database) != nil
}

// Value implements [context.Context].
func (c *bodyContext) Value(key any) any {
	if key == c.database {
		return true
	}
	if value := c.ofDriver.Value(key); value != nil {
		return value
	}
	return c.Context.Value(key) // package context finds the cause of the end in this way
}

// Endings notes that a handler has called Commit or Rollback on a handle that ignores them, as tx.PGX does.
// It is safe for concurrent use, and a nil *Endings notes nothing.
//
// It is part of the [Caller], because a user's wrapper of the transaction would hide a method.
type Endings struct {
	first          atomic.Int32
	beforeRollback atomic.Pointer[func()]
}

const (
	none int32 = iota
	commit
	rollback
)

// NoteCommit notes a call of Commit.
func (e *Endings) NoteCommit() { e.note(commit) }

// NoteRollback notes a call of Rollback.
func (e *Endings) NoteRollback() {
	if e == nil {
		return
	}
	if before := e.beforeRollback.Load(); before != nil {
		(*before)()
	}
	e.note(rollback)
}

// BeforeRollback has f called before each Rollback is noted, until [Endings.Forget].
func (e *Endings) BeforeRollback(f func()) {
	if e != nil {
		e.beforeRollback.Store(&f)
	}
}

func (e *Endings) note(call int32) {
	if e != nil {
		e.first.CompareAndSwap(none, call) // the first call would have ended an ordinary transaction
	}
}

// Forget is called before the handler runs again.
func (e *Endings) Forget() {
	e.first.Store(none)
	e.beforeRollback.Store(nil)
}

// WantsRollback reports whether the handler has called Rollback, without a Commit before.
func (e *Endings) WantsRollback() bool { return e != nil && e.first.Load() == rollback }
