package runner

import (
	"context"
	"errors"
	"sync/atomic"
)

// ErrBusy is matched by store.BusyError, for the runners, which can't import package store.
var ErrBusy = errors.New("the store is busy")

// Starvation finds out whether a handler has failed only because others were using the store.
// The zero value is ready to use, for one call of a handler.
type Starvation struct{ noted atomic.Bool }

type starvationKey struct{}

// Watch returns the context for the handler.
func (s *Starvation) Watch(ctx context.Context) context.Context {
	return context.WithValue(ctx, starvationKey{}, s)
}

// Explains reports whether a wait for the store explains the handler's error.
func (s *Starvation) Explains(err error) bool {
	return err != nil && !IsNever(err) && (s.noted.Load() || errors.Is(err, ErrBusy))
}

// NoteStarved says that a request has waited in vain for a connection or the write lock. Its error
// alone does not tell: the handler's time limit can end the wait, and the handler can replace the error.
func NoteStarved(ctx context.Context) {
	if s, ok := ctx.Value(starvationKey{}).(*Starvation); ok {
		s.noted.Store(true)
	}
}
