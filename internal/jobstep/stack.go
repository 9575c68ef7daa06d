package jobstep

import (
	"runtime"
	"slices"
	"sync"
)

// MarkStack calls f, so that [IsStackMarked] is true in it.
//
//go:noinline
func MarkStack(f func()) { f() }

// stackMark is the return address that [MarkStack] leaves on the stack.
var stackMark = sync.OnceValue(func() uintptr {
	var caller [1]uintptr
	MarkStack(func() { runtime.Callers(2, caller[:]) })
	return caller[0]
})

// IsStackMarked reports whether this goroutine is inside a call of [MarkStack].
func IsStackMarked() bool {
	var callers [64]uintptr
	for skip := 0; ; skip += len(callers) {
		n := runtime.Callers(skip, callers[:])
		if slices.Contains(callers[:n], stackMark()) {
			return true
		}
		if n < len(callers) {
			return false
		}
	}
}
