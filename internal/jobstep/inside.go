package jobstep

import (
	"context"
	"runtime"
	"slices"
	"sync"

	"github.com/countersign/countersign/internal/datasubject"
)

// A step that begins inside another one is known by its context. But a function literal can use the context of the handler as easily
// as its own, and steps may run in several goroutines. So the stack tells which goroutine is inside.

type insideKey struct{}

// Inside calls a function of an attempt in which no step may begin.
func Inside[T any](ctx context.Context, a *Attempt, do func(ctx context.Context) (T, error)) (result T, err error) {
	a.functions.Add(1)
	defer a.functions.Add(-1)
	ctx = datasubject.ForHandler(ctx) // a later attempt skips the step, so what it names must end with it
	MarkStack(func() { result, err = do(context.WithValue(ctx, insideKey{}, true)) })
	return result, err
}

func (a *Attempt) isInside(ctx context.Context) bool {
	return ctx.Value(insideKey{}) != nil || a.functions.Load() > 0 && IsStackMarked()
}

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
