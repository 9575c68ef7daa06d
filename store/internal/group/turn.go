package group

import (
	"context"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/timer"
	"github.com/countersign/countersign/store"
)

// A Turn is held by one caller at a time. Waiting for it ends with a context.
type Turn chan struct{}

// NewTurn returns a turn that nobody holds.
func NewTurn() Turn { return make(Turn, 1) }

// Enter waits for the turn, at most for the time busy.
func (t Turn) Enter(ctx context.Context, busy time.Duration) error {
	select {
	case t <- struct{}{}:
		return nil
	default:
	}
	due, stopTimer := timer.Start(busy)
	defer stopTimer()
	select {
	case t <- struct{}{}:
		return nil
	case <-ctx.Done():
		return &store.NotTakenError{Err: countersign.ContextError(ctx)}
	case <-due:
		return &store.BusyError{Waited: busy}
	}
}

// Leave gives the turn back.
func (t Turn) Leave() { <-t }
