// Package savepoint lets once.In undo a handler's writes in a transaction that goes on.
//
// A backend's driver for an open transaction is a [driver.Savepointer]. The engine makes a [Stack] of it, which the
// transaction's port hands out.
//
// Without savepoints, a stand-in gives up the whole transaction. It is also a once.Database[once.Tx], which stores the refusal that
// must outlive that.
package savepoint

import (
	"context"
	"sync"
	"sync/atomic"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/store/driver"
)

// Late is a stand-in for a savepoint that stores a refusal only after once.In has returned.
type Late interface {
	Settlement() *countersign.Settlement
}

// A Stack has the calls that are under way in one transaction. They must nest, as savepoints do:
// otherwise one call's rollback would undo another's writes.
type Stack struct {
	savepointer driver.Savepointer
	settlement  *countersign.Settlement

	mu  sync.Mutex
	top *Frame
}

// NewStack returns the stack of a transaction.
func NewStack(savepointer driver.Savepointer, settlement *countersign.Settlement) *Stack {
	return &Stack{savepointer: savepointer, settlement: settlement}
}

// A Frame is one call in a transaction.
type Frame struct {
	stack    *Stack
	parent   *Frame
	isUndone atomic.Bool // its savepoint was rolled back, and with it all inner frames
}

// Push begins a call, and returns the context for its inner calls. The frame is nil if another call is
// under way, and ctx is not from that one.
func (s *Stack) Push(ctx context.Context) (context.Context, *Frame) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.top != nil && ctx.Value(s) != s.top {
		return ctx, nil
	}
	s.top = &Frame{stack: s, parent: s.top}
	return context.WithValue(ctx, s, s.top), s.top
}

// Top returns the innermost call that is under way, or nil. What the transaction writes now is rolled back with that call.
func (s *Stack) Top() *Frame {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.top
}

// Pop ends the call.
func (f *Frame) Pop() {
	f.stack.mu.Lock()
	defer f.stack.mu.Unlock()
	f.stack.top = f.parent
}

// Savepoint implements [driver.Savepointer].
func (f *Frame) Savepoint(ctx context.Context) (context.Context, driver.Savepoint, error) {
	return f.stack.savepointer.Savepoint(ctx)
}

// NoteRollback says that the frame's savepoint is rolled back.
func (f *Frame) NoteRollback() { f.isUndone.Store(true) }

// IsUndone reports whether what the call's handler has written is rolled back, by its own savepoint or by an outer one. f can be nil.
func (f *Frame) IsUndone() bool {
	return f != nil && (f.isUndone.Load() || f.parent.IsUndone())
}

// IsCommitted reports whether what the call has left in the transaction is known to be committed.
func (f *Frame) IsCommitted() bool {
	return !f.parent.IsUndone() && f.stack.settlement.Settled()
}
