package sqlitedb

import (
	"context"
	"sync/atomic"

	"github.com/countersign/countersign/store"
	lib "modernc.org/sqlite/lib"
)

// A guard keeps the body of a transaction from committing a part of it. A body may commit or roll
// back by itself, and so may SQLite, as after an interrupted write. What the body writes after that
// would commit on its own. SQLite calls the guard through the hooks of the writer's connection, on
// whichever goroutine runs a statement.
type guard struct{ state atomic.Int32 }

// The states of a guard.
const (
	guardOff        = iota // every commit passes
	guardInBody            // no commit passes
	guardCommitting        // the next commit passes, and turns the guard off
	guardRolledBack        // the transaction has ended, and no commit passes
)

func (g *guard) turnOn()            { g.state.Store(guardInBody) }
func (g *guard) turnOff()           { g.state.Store(guardOff) }
func (g *guard) isOff() bool        { return g.state.Load() == guardOff }
func (g *guard) isRolledBack() bool { return g.state.Load() == guardRolledBack }

// allowCommit lets the transaction commit, unless it is rolled back first.
func (g *guard) allowCommit() { g.state.CompareAndSwap(guardInBody, guardCommitting) }

// onCommit is the commit hook. A result other than 0 turns the commit into a rollback.
func (g *guard) onCommit() int32 {
	g.state.CompareAndSwap(guardCommitting, guardOff)
	if g.isOff() {
		return 0
	}
	return 1
}

// onRollback is the rollback hook.
func (g *guard) onRollback() {
	g.state.CompareAndSwap(guardInBody, guardRolledBack)
	g.state.CompareAndSwap(guardCommitting, guardRolledBack)
}

// errUnguarded is no refusal, because the message that is being handled is not to blame.
var errUnguarded = &store.UnusableError{Reason: "the SQLite driver " + noHooks}

// installGuard sets the hooks before the connection's first body. They stay, because mattn's driver
// keeps memory for each hook that was ever set. To prove that they work, it tries to commit
// emptyWrite, a statement that changes nothing.
func (w *writer) installGuard(ctx context.Context, emptyWrite string) error {
	if w.isGuarded {
		return nil
	}
	return w.raw(func() error {
		if w.removeHooks == nil {
			install := findHooks(w.s.conn)
			if install == nil {
				return errUnguarded
			}
			w.removeHooks = install(&w.guard)
		}
		w.guard.turnOn()
		defer w.guard.turnOff()
		err := w.s.exec(ctx, emptyWrite, nil)
		if err != nil && code(err) != lib.SQLITE_CONSTRAINT {
			return err
		}
		if err == nil || !w.guard.isRolledBack() {
			return errUnguarded
		}
		w.isGuarded = true
		return nil
	})
}
