package postgres

import (
	"database/sql"
	"iter"
	"sync"
)

// A driverLock is the lock that database/sql holds during each call of a connection's driver, also when it closes rows
// in the background. A run holds it whenever it uses pgx's connection directly.
//
// database/sql lends that lock only to a function, in [sql.Conn.Raw]. But a request can call the user's code, and Raw
// waits for the open transaction for ever if its function panics. So Raw is called in a coroutine, which Lock suspends
// inside the function.
type driverLock struct {
	pooled *sql.Conn
	hook   *statementHook // can be nil

	mu       sync.Mutex // is held from Lock to Unlock
	leaveRaw func()     // nil unless the lock of database/sql is held
	isEnded  bool
}

// Lock implements [sync.Locker]. Once the run has ended, it leaves the connection alone.
func (l *driverLock) Lock() {
	l.mu.Lock()
	if l.isEnded {
		return
	}
	enter, leave := iter.Pull(func(suspend func(struct{}) bool) {
		_ = l.pooled.Raw(func(any) error {
			suspend(struct{}{})
			return nil
		})
	})
	if _, isInside := enter(); isInside {
		l.leaveRaw = leave
		l.hook.noticeEnd()
	}
}

// Unlock implements [sync.Locker].
func (l *driverLock) Unlock() {
	if l.leaveRaw != nil {
		l.leaveRaw()
		l.leaveRaw = nil
	}
	l.mu.Unlock()
}

// do calls f under the lock, unless the connection has gone back to its pool.
func (l *driverLock) do(f func()) {
	l.Lock()
	defer l.Unlock()
	if l.leaveRaw != nil {
		f()
	}
}

// end must precede the closing of the connection, because a goroutine of the body can outlive it.
func (l *driverLock) end() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.isEnded = true
}
