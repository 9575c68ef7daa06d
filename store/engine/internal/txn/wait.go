package txn

import (
	"context"
	"errors"
	"time"

	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/internal/timer"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
)

// IdlePause is how often a worker without work looks for more, if nobody tells it that there is some. With
// its looks at the schedules, it asks at most once a second.
const IdlePause = 1100 * time.Millisecond

const nothingNew = "store: nothing new has come while the call was waiting"

// UntilFound looks for work again and again, until there is some or the time is over. poll also returns how
// long it takes until there is more.
func UntilFound[T any](ctx context.Context, db driver.Driver, s *Shared, notice string, wait time.Duration, poll func() ([]T, time.Duration, error)) ([]T, error) {
	deadline := time.Now().Add(wait)
	looks := runner.Wait{Pending: nothingNew}
	for {
		woken, leave := s.Signals.Listen(notice)
		var found []T
		var next time.Duration
		err := looks.Look(ctx, func() (err error) {
			found, next, err = poll()
			return err
		})
		if left := time.Until(deadline); err == nil && len(found) == 0 && left > 0 {
			err = s.Pause(ctx, db, woken, min(left, next))
			leave()
			if err == nil {
				continue
			}
		} else {
			leave()
		}
		return found, err
	}
}

// InTurn lets the workers or relays of this process that can wait look one after another. Otherwise
// many of them would look for the same work, and find each other's locks.
func InTurn[T any](ctx context.Context, s *Shared, name string, wait time.Duration, joined bool, poll func() ([]T, time.Duration, error)) ([]T, time.Duration, error) {
	if wait > 0 && !joined {
		unlock, err := s.Claims.Lock(ctx, name, wait)
		if errors.Is(err, context.DeadlineExceeded) && ctx.Err() == nil {
			return nil, 0, nil
		} else if err != nil {
			return nil, 0, err
		}
		defer unlock()
	}
	return poll()
}

// Watch begins to listen for the notices of other processes. It returns how long a worker without work can wait for one.
func (s *Shared) Watch(ctx context.Context, db driver.Driver) (time.Duration, error) {
	every, err := db.Watch(ctx, s.Heard)
	return max(every, IdlePause), err
}

// Pause waits until it is woken, or must look again.
func (s *Shared) Pause(ctx context.Context, db driver.Driver, woken <-chan struct{}, most time.Duration) error {
	pause, err := s.Watch(ctx, db)
	if err != nil {
		return runner.StillPending(ctx, nothingNew, runner.ExplainWaitInTx(err))
	}
	due, stopTimer := timer.Start(min(most, pause))
	defer stopTimer()
	select {
	case <-woken:
	case <-due:
	case <-ctx.Done():
	}
	return runner.StillPending(ctx, nothingNew, store.CheckContext(ctx))
}
