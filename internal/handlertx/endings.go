package handlertx

import "sync/atomic"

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
