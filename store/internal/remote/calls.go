// Package remote has what the drivers of database servers share.
package remote

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/countersign/countersign/internal/timer"
	"github.com/countersign/countersign/store"
)

// Calls are the calls of a store that are under way. Close waits for them. The zero Calls has none.
type Calls struct {
	mu     sync.Mutex
	n      int
	closed bool
	end    context.Context // ends when the store is closed
	cancel context.CancelFunc
	idle   chan struct{} // closed when the store is, and no call is under way
}

func (c *Calls) lock() {
	c.mu.Lock()
	if c.idle == nil {
		c.idle = make(chan struct{})
		c.end, c.cancel = context.WithCancel(context.Background())
	}
}

// Enter is what every call asks first, after its request's own check. After nil it calls Leave at
// its end.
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

// EnterAgain is for what outlives its call, or may. Its context ends when the store is closed. It
// is nil if that has happened, and nothing is under way.
func (c *Calls) EnterAgain() context.Context {
	c.lock()
	defer c.mu.Unlock()
	if c.closed && c.n == 0 {
		return nil
	}
	c.n++
	return c.end
}

// Leave ends a call.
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

// Close lets nobody enter any more. It reports whether it is the first to do so.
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

// Wait waits after Close until no call is under way. After the limit the error is a
// [*store.BusyError].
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

// Patient returns a context that ends a second after ctx, and after the limit at the latest. What
// was sent to a server is usually answered by then, and the caller learns what became of it. The
// context has no deadline: with one, some clients repeat what fails until then.
func Patient(ctx context.Context, limit time.Duration) (context.Context, context.CancelFunc) {
	late, cancel := context.WithCancel(context.WithoutCancel(ctx))
	hangs := timer.AfterFunc(limit, cancel)
	stop := context.AfterFunc(ctx, func() {
		due, stopTimer := timer.Start(time.Second)
		defer stopTimer()
		select {
		case <-due:
			cancel()
		case <-late.Done(): // the server has answered
		}
	})
	return late, func() {
		hangs.Stop()
		stop()
		cancel()
	}
}

// Unanswered is for the error of a command that had a [Patient] context. If that has reached its limit, the client reports
// [context.Canceled], and a caller would take a silent server for its own shutdown. So unless ctx, the caller's, was
// cancelled, the result does not match context.Canceled. It matches everything else that err does.
func Unanswered(ctx context.Context, err error) error {
	if !errors.Is(err, context.Canceled) || errors.Is(ctx.Err(), context.Canceled) {
		return err
	}
	return &unansweredError{err}
}

type unansweredError struct{ err error }

func (e *unansweredError) Error() string { return "no answer in time: " + e.err.Error() }

func (e *unansweredError) As(target any) bool { return errors.As(e.err, target) }

func (e *unansweredError) Is(target error) bool {
	return target != context.Canceled && errors.Is(e.err, target)
}
