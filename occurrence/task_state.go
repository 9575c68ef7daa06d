package occurrence

import "sync/atomic"

// A taskState says where a task's handler is. It only moves forward:
//
//	taskRunning ──► taskReturned
//	     └────────► taskAbandoned ──► taskReturnedLate
//
// The handler's goroutine and the watchdog race to leave taskRunning, and the winner finishes the task.
type taskState int32

const (
	taskRunning      taskState = iota // the handler runs, or is about to
	taskReturned                      // it has returned in time, or was not called; set by the handler's goroutine
	taskAbandoned                     // it still runs, and the worker no longer waits for it; set by the watchdog
	taskReturnedLate                  // it has returned after it was abandoned; set by the handler's goroutine
)

func (s taskState) hasReturned() bool { return s == taskReturned || s == taskReturnedLate }

// A jobState is what a task has learnt about its job in the store while the handler ran. It is independent of the
// [taskState], because a handler can go on after its job was completed or cancelled.
type jobState int32

const (
	jobLeased    jobState = iota // nothing has changed since the claim, as far as the task knows
	jobCancelled                 // by an operator; set by the watcher of cancellations
	jobCompleted                 // by a transaction of the handler that has committed; set by [HandleTx], and final
)

// An atomicState holds a state that several goroutines read and change. It begins with the state 0.
type atomicState[S taskState | jobState] struct{ value atomic.Int32 }

func (a *atomicState[S]) get() S  { return S(a.value.Load()) }
func (a *atomicState[S]) set(s S) { a.value.Store(int32(s)) }

// move changes the state only if it is from, and reports whether it was.
func (a *atomicState[S]) move(from, to S) bool { return a.value.CompareAndSwap(int32(from), int32(to)) }
