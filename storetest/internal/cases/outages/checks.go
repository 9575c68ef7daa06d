package outages

import (
	"context"
	"runtime"
	"sync"
)

// A contextCheck is one call of a context's Done or Err during a request. It is known by its call stack, and by how
// often that stack has come up in the request. A plain count would not do: the goroutines of a database's client check
// the context too, at times that vary, so a count could skip the check before a commit.
type contextCheck struct {
	stack      callStack
	repetition int
}

type callStack [32]uintptr

// triedChecks are the checks at which a context has ended. It is safe for concurrent use.
type triedChecks struct {
	mu    sync.Mutex
	tried map[contextCheck]bool
}

// endAtNext returns a context that ends at the first check which has not been tried.
func (t *triedChecks) endAtNext(parent context.Context) (context.Context, context.CancelFunc) {
	c := &checkedContext{checks: t, repetitions: map[callStack]int{}}
	c.Context, c.cancel = context.WithCancel(parent)
	return c, c.cancel
}

// A checkedContext is the context of [triedChecks.endAtNext].
type checkedContext struct {
	context.Context
	cancel context.CancelFunc
	checks *triedChecks

	// These are guarded by checks.mu.
	repetitions map[callStack]int
	isEnding    bool
}

// hasEnded reports whether a context has ended. It does not count as a check of the store's.
func hasEnded(ctx context.Context) bool {
	if checked, isChecked := ctx.(*checkedContext); isChecked {
		ctx = checked.Context
	}
	return ctx.Err() != nil
}

// endIfUntried cancels without the lock, because a cancellation can call Done or Err again.
func (c *checkedContext) endIfUntried() {
	var stack callStack
	runtime.Callers(2, stack[:])
	if c.noteCheck(stack) {
		c.cancel()
	}
}

// noteCheck reports whether this check or an earlier one was untried. The goroutine of an earlier one may not have
// cancelled yet, and the request must not slip past its remaining checks meanwhile.
func (c *checkedContext) noteCheck(stack callStack) (isEnding bool) {
	c.checks.mu.Lock()
	defer c.checks.mu.Unlock()
	check := contextCheck{stack, c.repetitions[stack]}
	c.repetitions[stack]++
	if !c.isEnding && !c.checks.tried[check] && c.Context.Err() == nil {
		c.checks.tried[check] = true
		c.isEnding = true
	}
	return c.isEnding
}

// Done implements [context.Context].
func (c *checkedContext) Done() <-chan struct{} {
	c.endIfUntried()
	return c.Context.Done()
}

// Err is two checks, so that the context can also end just after the store has found it alive.
func (c *checkedContext) Err() error {
	c.endIfUntried()
	err := c.Context.Err()
	c.endIfUntried()
	return err
}
