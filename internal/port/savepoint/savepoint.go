// Package savepoint lets once.In undo a handler's writes in a transaction that goes on.
//
// A backend's driver for an open transaction is a [Setter]. The engine makes a [Stack] of it, which the
// transaction's port hands out.
package savepoint

import (
	"context"
	"sync"
	"sync/atomic"

	"github.com/countersign/countersign"
)

// A Setter is an open transaction that can set savepoints.
type Setter interface {
	// Savepoint also returns the context for the writes that follow.
	Savepoint(ctx context.Context) (context.Context, Point, error)
}

// A Point is a savepoint. Its methods also work after their context has ended.
//
// A database without savepoints rolls the whole transaction back. Its Point is also a
// once.Database[once.Tx], whose transactions store what must outlive that.
type Point interface {
	// Release keeps what was written since the savepoint. If it fails, call Rollback.
	Release(ctx context.Context) error
	// Rollback makes sure that nothing written since the savepoint can be committed. It returns an
	// error if that has cost the transaction, or if cause is a conflict with another transaction.
	Rollback(ctx context.Context, cause error) error
}

// A Stack has the calls that are under way in one transaction. They must nest, as savepoints do:
// otherwise one call's rollback would undo another's writes.
type Stack struct {
	setter     Setter
	settlement *countersign.Settlement

	mu  sync.Mutex
	top *Frame
}

// NewStack returns the stack of a transaction.
func NewStack(setter Setter, settlement *countersign.Settlement) *Stack {
	return &Stack{setter: setter, settlement: settlement}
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

// Pop ends the call.
func (f *Frame) Pop() {
	f.stack.mu.Lock()
	defer f.stack.mu.Unlock()
	f.stack.top = f.parent
}

// Savepoint implements [Setter].
func (f *Frame) Savepoint(ctx context.Context) (context.Context, Point, error) {
	return f.stack.setter.Savepoint(ctx)
}

// NoteRollback says that the frame's savepoint is rolled back.
func (f *Frame) NoteRollback() { f.isUndone.Store(true) }

// IsCommitted reports whether what the call has left in the transaction is known to be committed.
func (f *Frame) IsCommitted() bool {
	for outer := f.parent; outer != nil; outer = outer.parent {
		if outer.isUndone.Load() {
			return false
		}
	}
	return f.stack.settlement.Settled()
}
