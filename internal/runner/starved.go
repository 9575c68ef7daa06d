package runner

import (
	"context"
	"errors"
	"sync/atomic"

	"github.com/countersign/countersign/internal/errtext"
	"github.com/countersign/countersign/internal/handlertx"
)

// ErrBusy is matched by store.BusyError, for the runners, which can't import package store.
var ErrBusy = errtext.New("the store is busy")

// Starvation finds out whether a handler has failed only because others were using the store.
// The zero value is ready to use, for one call of a handler.
type Starvation struct{ waits handlertx.Waits }

// Watch returns the context for the handler.
func (s *Starvation) Watch(ctx context.Context) context.Context {
	return handlertx.WithCaller(ctx, func(c *handlertx.Caller) { c.Waits = &s.waits })
}

// Explains reports whether a wait for the store explains the handler's error.
func (s *Starvation) Explains(err error) bool {
	return !s.IsOwnFault() && !IsNever(err) && isStarved(&s.waits, err)
}

func isStarved(waits *handlertx.Waits, err error) bool {
	return err != nil && (waits.InVain.Load() || errors.Is(err, ErrBusy))
}

// IsOwnFault reports whether a transaction of the handler has failed because the handler has waited for it. That would happen each time.
func (s *Starvation) IsOwnFault() bool { return s.waits.ForItself.Load() }

// InBackground returns the context for a runner that limits the number of its handlers, and watches none with a
// [Starvation]. The transactions that begin with it wait among those of jobs, so that a backlog can't fill the queue of
// the requests.
func InBackground(ctx context.Context) context.Context {
	if handlertx.CallerOf(ctx).Waits != nil {
		return ctx
	}
	return new(Starvation).Watch(ctx)
}

// NoteStarved says that a request has waited in vain for a connection or the write lock. Its error
// alone does not tell: the handler's time limit can end the wait, and the handler can replace the error.
func NoteStarved(ctx context.Context) {
	if waits := handlertx.CallerOf(ctx).Waits; waits != nil {
		waits.InVain.Store(true)
	}
}

// NoteBlocking says that another request is waiting for the write lock, which the context's handler holds.
func NoteBlocking(ctx context.Context) {
	if waits := handlertx.CallerOf(ctx).Waits; waits != nil {
		waits.ByOthers.Store(true)
	}
}

// A Holder knows which handler holds the only write lock of a database, and so finds one that waits for itself. The zero value is
// ready to use.
type Holder struct{ current atomic.Pointer[holding] }

type holding struct {
	handler  *handlertx.Waits
	hasAsked atomic.Bool // for the lock that it holds
}

// Run calls the body of a transaction that holds the lock.
func (h *Holder) Run(ctx context.Context, body func() error) error {
	waits := handlertx.CallerOf(ctx).Waits
	if waits == nil {
		return body()
	}
	held := &holding{handler: waits}
	h.current.Store(held)
	defer h.current.Store(nil)
	err := body()
	if held.hasAsked.Load() && isStarved(waits, err) {
		waits.ForItself.Store(true)
	}
	return err
}

// NoteAsking says that a request will need the lock.
func (h *Holder) NoteAsking(ctx context.Context) {
	held := h.current.Load()
	if held != nil && handlertx.CallerOf(ctx).Waits == held.handler {
		held.hasAsked.Store(true)
	}
}
