package handlertx

import (
	"context"
	"sync/atomic"
)

// A Caller tells the store about the code on whose behalf a transaction or a request runs, such as a job's handler. It
// is a context value, because it has to pass through a user's handler and a user's InTx method on its way from a worker
// or consumer to the store.
type Caller struct {
	// IsHandler says that the library has begun the transaction to handle one message or job. A sharded MongoDB store
	// then skips taking a snapshot of all shards, whose cost would grow with their number.
	IsHandler bool
	// IsLeased says that the transaction's work is held under a lease, and another process may take the work over after
	// the context's deadline. So the database server may abort the transaction at that deadline.
	IsLeased bool
	// IsAttempt says that a runner, such as a gate, has called the handler with a time limit. Ask [Caller.HasRunner],
	// because this flag is left out where other fields imply it.
	IsAttempt bool
	// ReadsAhead says that the library runs its own query in the transaction before it calls the handler. If the
	// handler then runs SET TRANSACTION, Postgres returns an error, because that statement must come before any query.
	// The flag tells the store to retry the transaction after that error. In the retry, the library skips its own
	// query.
	ReadsAhead bool
	// Endings records whether the handler has called Commit or Rollback on the handle of its transaction.
	Endings *Endings
	// IsLastRun reports whether the handler is in its last allowed attempt. In that attempt, the store runs the
	// handler's inserts at once, and does not defer them. If a deferred insert fails, the handler must run again to get
	// the error.
	IsLastRun func() bool
	// Waits records whether the handler's requests have timed out waiting for a connection or the write lock. It is nil
	// unless one of the library's background loops, such as a worker, has called the handler.
	Waits *Waits
}

// HasRunner reports whether the code was called by a worker, a consumer or another of the library's runners.
func (c Caller) HasRunner() bool { return c.IsAttempt || c.IsLeased || c.Waits != nil }

// Waits records lock and connection waits during one call of a handler. runner.Starvation uses them to tell whether a
// busy store, and not the handler, is to blame for a failure.
type Waits struct {
	InVain    atomic.Bool // a request of the handler has timed out waiting for a connection or the write lock
	ForItself atomic.Bool // the handler has waited for the write lock while its own transaction held it
	ByOthers  atomic.Bool // another request has waited for the write lock while the handler held it
}

type callerKey struct{}

// A callerContext is a context that carries a [Caller]. It holds the Caller by value, so that the context and the
// Caller take one allocation together.
type callerContext struct {
	context.Context
	caller Caller
}

// Value returns a pointer to the context's [Caller] for callerKey{}, and the parent context's value for any other key.
func (c *callerContext) Value(key any) any {
	if key == (callerKey{}) {
		return &c.caller
	}
	return c.Context.Value(key)
}

// WithCaller copies the [Caller] that ctx carries, lets change modify the copy, and returns a child context that
// carries the copy.
func WithCaller(ctx context.Context, change func(*Caller)) context.Context {
	changed := &callerContext{Context: ctx, caller: CallerOf(ctx)}
	change(&changed.caller)
	return changed
}

// CallerOf returns the [Caller] that [WithCaller] has stored in ctx, or the zero value if there is none.
func CallerOf(ctx context.Context) Caller {
	if c, ok := ctx.Value(callerKey{}).(*Caller); ok {
		return *c
	}
	return Caller{}
}

// A bodyContext is the context that is passed to a function which runs in a transaction. It is cancelled with the
// context of the code that began the transaction, and also has the context values that the driver has added.
type bodyContext struct {
	context.Context
	ofDriver context.Context
	database any
}

// Enter returns the context for a function that runs in a transaction. ofCaller is the context of the code that began
// the transaction, and ofDriver is the database driver's child of that context.
//
// The result has the values of ofDriver, but is cancelled with ofCaller, because the driver's context may never be
// cancelled. database is a pointer that identifies the database for [IsInside].
func Enter(ofCaller, ofDriver context.Context, database any) context.Context {
	return &bodyContext{Context: ofCaller, ofDriver: context.WithoutCancel(ofDriver), database: database}
}

// IsInside reports whether ctx belongs to a function that runs in a transaction on database, that is, whether ctx
// derives from a context that [Enter] has returned for that database.
func IsInside(ctx context.Context, database any) bool {
	return ctx != nil && ctx.Value(database) != nil
}

// Value returns the context value for key. It searches the database driver's context first, and then the context of the
// code that began the transaction. If key is c.database, the value is true, which tells [IsInside] that a transaction
// on that database is open.
func (c *bodyContext) Value(key any) any {
	if key == c.database {
		return true
	}
	if value := c.ofDriver.Value(key); value != nil {
		return value
	}
	// Look the key up in the context of the code that began the transaction. context.Cause needs this lookup to find
	// the cause of a cancellation.
	return c.Context.Value(key)
}

// Endings records whether a handler has called Commit or Rollback on its transaction. The library ends that transaction
// itself, so handles such as tx.PGX only record these calls here. Endings is safe for concurrent use, and a nil
// *Endings records nothing.
//
// Endings travels in the context, as part of the [Caller]. It can't be a method of the transaction, because a user's
// wrapper of the transaction would hide that method.
type Endings struct {
	first          atomic.Int32
	beforeRollback atomic.Pointer[func()]
}

const (
	none int32 = iota
	commit
	rollback
)

// NoteCommit records that the handler has called Commit on its transaction handle, unless it has called Rollback
// before.
func (e *Endings) NoteCommit() { e.recordFirst(commit) }

// NoteRollback first runs the callback set by [Endings.BeforeRollback], if any. It then records that the handler has
// called Rollback on its transaction handle, unless it has called Commit before.
func (e *Endings) NoteRollback() {
	if e == nil {
		return
	}
	if before := e.beforeRollback.Load(); before != nil {
		(*before)()
	}
	e.recordFirst(rollback)
}

// BeforeRollback sets a callback that runs whenever the handler calls Rollback on its transaction handle, until
// [Endings.Forget] removes the callback.
func (e *Endings) BeforeRollback(f func()) {
	if e != nil {
		e.beforeRollback.Store(&f)
	}
}

func (e *Endings) recordFirst(call int32) {
	if e != nil {
		// Only the first Commit or Rollback counts, because that call would have ended an ordinary transaction.
		e.first.CompareAndSwap(none, call)
	}
}

// Forget clears the recorded Commit or Rollback call, and removes the callback set by [Endings.BeforeRollback]. Call it
// before the handler runs again.
func (e *Endings) Forget() {
	e.first.Store(none)
	e.beforeRollback.Store(nil)
}

// WantsRollback reports whether the handler has called Rollback, without a Commit before.
func (e *Endings) WantsRollback() bool { return e != nil && e.first.Load() == rollback }
