// Package savepoint lets once.In roll back a handler's writes while the surrounding transaction continues.
//
// A backend's driver for an open transaction is a [driver.Savepointer]. The engine wraps it in a [Stack], which callers
// get from the transaction's port.
//
// A database without savepoints returns a substitute, whose rollback aborts the whole transaction. That substitute is
// also a once.Database[once.Tx], through which once.In stores the handler's refusal so that it survives the abort.
package savepoint

import (
	"context"
	"sync"
	"sync/atomic"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/store/driver"
)

// Late is implemented by a substitute for a savepoint that stores the handler's refusal only after once.In has
// returned. Settlement tells whether that refusal has been committed.
type Late interface {
	Settlement() *countersign.Settlement
}

// A Stack tracks the running calls of once.In in one transaction. They must nest, as savepoints do:
// otherwise one call's rollback would undo another's writes.
type Stack struct {
	savepointer driver.Savepointer
	settlement  *countersign.Settlement

	mu  sync.Mutex
	top *Frame
}

// NewStack returns an empty stack for a transaction.
func NewStack(savepointer driver.Savepointer, settlement *countersign.Settlement) *Stack {
	return &Stack{savepointer: savepointer, settlement: settlement}
}

// A Frame is one call of once.In on a [Stack].
type Frame struct {
	stack    *Stack
	parent   *Frame
	isUndone atomic.Bool // its savepoint was rolled back, and with it all inner frames
}

// Push adds a frame for a new call, and returns the context for calls that nest inside it. It returns a nil frame if
// the new call would not nest: another call is running, and ctx does not derive from that call's context.
func (s *Stack) Push(ctx context.Context) (context.Context, *Frame) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.top != nil && ctx.Value(s) != s.top {
		return ctx, nil
	}
	s.top = &Frame{stack: s, parent: s.top}
	return context.WithValue(ctx, s, s.top), s.top
}

// Top returns the frame of the innermost running call, or nil. A rollback of that call also undoes what the transaction
// writes now.
func (s *Stack) Top() *Frame {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.top
}

// Pop removes the frame from its stack. Call it when the frame's call ends.
func (f *Frame) Pop() {
	f.stack.mu.Lock()
	defer f.stack.mu.Unlock()
	f.stack.top = f.parent
}

// Savepoint implements [driver.Savepointer].
func (f *Frame) Savepoint(ctx context.Context) (context.Context, driver.Savepoint, error) {
	return f.stack.savepointer.Savepoint(ctx)
}

// NoteRollback records that the frame's savepoint was rolled back.
func (f *Frame) NoteRollback() { f.isUndone.Store(true) }

// IsUndone reports whether the writes of the frame's handler were rolled back, by its own savepoint or by an outer one.
// It is false for a nil frame.
func (f *Frame) IsUndone() bool {
	return f != nil && (f.isUndone.Load() || f.parent.IsUndone())
}

// IsCommitted reports whether the call's remaining writes are known to be committed: no outer savepoint was rolled
// back, and the transaction has committed.
func (f *Frame) IsCommitted() bool {
	return !f.parent.IsUndone() && f.stack.settlement.Settled()
}
