// Package savepoint tracks the savepoints under which message handlers run. The function once.In runs a handler inside
// the caller's transaction. A savepoint lets it roll back the handler's writes while that transaction continues.
//
// The database driver creates savepoints through [driver.Savepointer]. The storage engine wraps that interface in a
// [Stack], which checks that calls of once.In are properly nested. once.In gets the Stack from the transaction's
// internal API, in package port.
//
// On a database without savepoints, the engine returns a fake savepoint, whose rollback aborts the whole transaction.
// But if the handler has permanently rejected its message, that rejection must still be stored. So the fake savepoint
// also implements once.Database[once.Tx], which stores the rejection in a way that survives the abort.
package savepoint

import (
	"context"
	"sync"
	"sync/atomic"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/store/driver"
)

// Late reports whether a handler's permanent rejection of a message has been committed. It is needed on a database
// without savepoints, where the rejection is stored only after the call that ran the handler (once.In) has returned.
// The fake savepoint that the storage engine uses on such a database implements Late.
type Late interface {
	Settlement() *countersign.Settlement
}

// A Stack tracks the running calls of once.In in one transaction, each of which runs a message's handler under a
// savepoint. The calls must nest, as savepoints do: otherwise one call's rollback would undo another's writes.
type Stack struct {
	savepointer driver.Savepointer
	settlement  *countersign.Settlement

	mu  sync.Mutex
	top *Frame
}

// NewStack returns an empty stack for one transaction. savepointer creates the transaction's savepoints, and settlement
// tells whether the transaction has committed.
func NewStack(savepointer driver.Savepointer, settlement *countersign.Settlement) *Stack {
	return &Stack{savepointer: savepointer, settlement: settlement}
}

// A Frame is the entry on a [Stack] for one call of once.In, which runs a message's handler under a savepoint.
type Frame struct {
	stack    *Stack
	parent   *Frame
	isUndone atomic.Bool // this call's savepoint was rolled back, which also undid the calls nested in it
}

// Push adds a frame for a new call of once.In, which runs a message's handler under a savepoint. It returns the context
// that nested calls must use. The frame is nil if the new call would overlap a running call without being nested in it,
// that is, if ctx does not derive from the running call's context.
func (s *Stack) Push(ctx context.Context) (context.Context, *Frame) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.top != nil && ctx.Value(s) != s.top {
		return ctx, nil
	}
	s.top = &Frame{stack: s, parent: s.top}
	return context.WithValue(ctx, s, s.top), s.top
}

// Top returns the frame of the innermost message handler that is running in the transaction, or nil if there is none.
// The transaction's current writes are made under that handler's savepoint.
func (s *Stack) Top() *Frame {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.top
}

// Pop removes the frame from its stack. Call it when the call of once.In that pushed the frame ends.
func (f *Frame) Pop() {
	f.stack.mu.Lock()
	defer f.stack.mu.Unlock()
	f.stack.top = f.parent
}

// Savepoint creates a savepoint in the database transaction that f belongs to, so that a handler's writes can be rolled
// back. It implements [driver.Savepointer].
func (f *Frame) Savepoint(ctx context.Context) (context.Context, driver.Savepoint, error) {
	return f.stack.savepointer.Savepoint(ctx)
}

// NoteRollback records that the frame's savepoint was rolled back.
func (f *Frame) NoteRollback() { f.isUndone.Store(true) }

// IsUndone reports whether the writes of the handler that ran in this frame were rolled back, to the frame's own
// savepoint or to an enclosing one. It is false for a nil frame.
func (f *Frame) IsUndone() bool {
	return f != nil && (f.isUndone.Load() || f.parent.IsUndone())
}

// IsCommitted reports whether the outcome of the message handler that ran in this frame is known to be committed. That
// requires that the transaction has committed, and that no enclosing savepoint was rolled back.
func (f *Frame) IsCommitted() bool {
	return !f.parent.IsUndone() && f.stack.settlement.Settled()
}
