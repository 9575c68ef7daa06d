package handlertx

import (
	"context"
	"sync/atomic"
)

// A Caller says on whose behalf a transaction or a request runs. It is a context value, because it has to cross a
// user's handler and a user's InTx on its way from a runner to the store.
type Caller struct {
	// IsHandler says that the transaction handles one message or job for the library. A sharded store then skips the
	// snapshot of all shards, whose cost would grow with their number.
	IsHandler bool
	// IsLeased says that another process may take the work over after the context's deadline, so a server may end the
	// transaction then.
	IsLeased bool
	// ReadsAhead says that the transaction reads before it calls the handler, except when it is repeated after the
	// handler's error. Such a repeat can therefore begin with the handler's SET TRANSACTION.
	ReadsAhead bool
	// Endings records whether the handler has called Commit or Rollback on the handle of its transaction.
	Endings *Endings
	// IsLastRun reports whether the running handler can't be repeated. Its requests then skip optimistic shortcuts,
	// which need another run if they guess wrong.
	IsLastRun func() bool
	// Waits records whether the handler's requests have timed out waiting for the store. It is nil unless a runner has
	// called the handler.
	Waits *Waits
}

// Waits records how the requests of one call of a handler have waited for the store: see runner.Starvation.
type Waits struct {
	InVain    atomic.Bool // a request has timed out waiting for a connection or the write lock
	ForItself atomic.Bool // the handler itself held that lock
	ByOthers  atomic.Bool // another request has waited for that lock while the handler held it
}

type callerKey struct{}

// A callerContext is a context with a [Caller]. It holds the Caller by value, so that both take one allocation.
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

// WithCaller returns a context with a copy of the [Caller] of ctx, which change has modified.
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

// A bodyContext is the context of a transaction's body. It ends with the context of the transaction's caller, and also
// has the values that the driver has added.
type bodyContext struct {
	context.Context
	ofDriver context.Context
	database any
}

// Enter returns the context for the body of a transaction. It ends with ofCaller, and has the values of ofDriver, which
// the driver has derived from ofCaller and which may never end. database is a pointer that identifies the database for
// [IsInside].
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
	return c.Context.Value(key) // context.Cause needs this to find the caller's cause
}

// Endings records that a handler has called Commit or Rollback on a handle that ignores them, as tx.PGX does. It is
// safe for concurrent use, and a nil *Endings records nothing.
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

// NoteCommit records that the handler has called Commit.
func (e *Endings) NoteCommit() { e.recordFirst(commit) }

// NoteRollback records that the handler has called Rollback, after it has run the function of [Endings.BeforeRollback].
func (e *Endings) NoteRollback() {
	if e == nil {
		return
	}
	if before := e.beforeRollback.Load(); before != nil {
		(*before)()
	}
	e.recordFirst(rollback)
}

// BeforeRollback sets a function that runs whenever the handler calls Rollback, until [Endings.Forget].
func (e *Endings) BeforeRollback(f func()) {
	if e != nil {
		e.beforeRollback.Store(&f)
	}
}

func (e *Endings) recordFirst(call int32) {
	if e != nil {
		e.first.CompareAndSwap(none, call) // only the first call counts: it would have ended an ordinary transaction
	}
}

// Forget clears the recorded call and the function of BeforeRollback. Call it before the handler runs again.
func (e *Endings) Forget() {
	e.first.Store(none)
	e.beforeRollback.Store(nil)
}

// WantsRollback reports whether the handler has called Rollback, without a Commit before.
func (e *Endings) WantsRollback() bool { return e != nil && e.first.Load() == rollback }
