// Package remote has helpers for the drivers that talk to a database server: tracking of running calls for shutdown,
// command timeouts, and background sending of notifications.
package remote

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/countersign/countersign/internal/timer"
	"github.com/countersign/countersign/store"
)

// Calls counts the running calls of a store, so that closing the store can refuse new ones and wait for the rest. The
// zero value is ready to use.
type Calls struct {
	mu     sync.Mutex
	n      int // how many calls are running
	closed bool
	end    context.Context // ends when the store is closed
	cancel context.CancelFunc
	idle   chan struct{} // closed once the store is closed and no call is running
}

// lock locks c.mu, and initialises the zero value on first use.
func (c *Calls) lock() {
	c.mu.Lock()
	if c.idle == nil {
		c.idle = make(chan struct{})
		c.end, c.cancel = context.WithCancel(context.Background())
	}
}

// Enter counts a store call as running, so that closing the store waits for it. It fails if the store is closed, or if
// ctx is nil or has ended. Call it after validating the request, and if it succeeds, call [Calls.Leave] at the end.
func (c *Calls) Enter(ctx context.Context) error {
	c.lock()
	defer c.mu.Unlock()
	if c.closed {
		return store.ErrClosed
	}
	if err := store.CheckContext(ctx); err != nil {
		return err
	}
	c.n++
	return nil
}

// EnterAgain counts background work as a running call, so that closing the store waits for it. It returns a context for
// that work, which ends when Close is called. The work may outlive the call that starts it.
//
// Unlike Enter, EnterAgain still succeeds after Close, as long as another call is running. If the store is closed and
// no call is running, it counts nothing and returns nil.
func (c *Calls) EnterAgain() context.Context {
	c.lock()
	defer c.mu.Unlock()
	if c.closed && c.n == 0 {
		return nil
	}
	c.n++
	return c.end
}

// Leave marks the end of a running call that Enter or EnterAgain has counted.
func (c *Calls) Leave() {
	c.lock()
	defer c.mu.Unlock()
	if c.n--; c.n == 0 && c.closed {
		close(c.idle)
	}
}

// Closed reports whether Close was called.
func (c *Calls) Closed() bool {
	c.lock()
	defer c.mu.Unlock()
	return c.closed
}

// Close makes Enter refuse all further store calls, and cancels the context of background work. It returns false if
// Close was called before.
func (c *Calls) Close() bool {
	c.lock()
	defer c.mu.Unlock()
	if c.closed {
		return false
	}
	c.closed = true
	c.cancel()
	if c.n == 0 {
		close(c.idle)
	}
	return true
}

// Wait blocks until no call is running, and returns a [*store.BusyError] if that takes longer than limit. Call it after
// Close.
func (c *Calls) Wait(limit time.Duration) error {
	due, stopTimer := timer.Start(limit)
	defer stopTimer()
	select {
	case <-c.idle:
		return nil
	case <-due:
		return &store.BusyError{Waited: limit}
	}
}

// Patient returns a context that gives a database command one more second to finish after ctx ends. The server usually
// answers within that second, so the caller learns the command's outcome. The returned context is also cancelled once
// limit has passed. It has no deadline, because some database clients would retry a failed command until that deadline.
func Patient(ctx context.Context, limit time.Duration) (context.Context, context.CancelFunc) {
	late, cancel := context.WithCancel(context.WithoutCancel(ctx))
	hangs := timer.AfterFunc(limit, cancel)
	stop := context.AfterFunc(ctx, func() {
		due, stopTimer := timer.Start(time.Second)
		defer stopTimer()
		select {
		case <-due:
			cancel()
		case <-late.Done(): // the command has finished, or has reached its time limit
		}
	})
	return late, func() {
		hangs.Stop()
		stop()
		cancel()
	}
}

// Unanswered wraps the error of a timed-out database command, so that it does not look like a cancellation by the
// caller. This is needed because a context from [Patient] reports its timeout as [context.Canceled]. For the wrapped
// error, errors.Is no longer matches context.Canceled, but still matches everything else in err. If the caller did
// cancel ctx, Unanswered returns err unchanged.
func Unanswered(ctx context.Context, err error) error {
	if !errors.Is(err, context.Canceled) || errors.Is(ctx.Err(), context.Canceled) {
		return err
	}
	return &unansweredError{err}
}

// An unansweredError says that a database server did not answer in time. It hides [context.Canceled] in the wrapped
// error from errors.Is, so that the timeout is not mistaken for a cancellation. Other wrapped errors still match.
type unansweredError struct{ err error }

func (e *unansweredError) Error() string { return "no answer in time: " + e.err.Error() }

func (e *unansweredError) As(target any) bool { return errors.As(e.err, target) }

func (e *unansweredError) Is(target error) bool {
	return target != context.Canceled && errors.Is(e.err, target)
}
