package runner

import (
	"context"
	"errors"
	"math"
	"time"
)

// ErrStuck says that a handler has not returned, although its context has ended some time ago. It still runs.
var ErrStuck = errors.New("the handler did not return in time after its context had ended")

const (
	givenUp    = 10 * time.Second // how long a handler can go on after its time limit, until it is left alone
	lastMoment = time.Second      // the same, after ctx has ended

	// LongestCall is the greatest time limit for [CallAside].
	LongestCall = math.MaxInt64 - givenUp
)

// CallAside is like [Call], but runs the handler in a goroutine of its own. If the handler doesn't return soon after its
// context has ended, the error is [ErrStuck].
func CallAside(ctx context.Context, limit time.Duration, handler func(ctx context.Context) error) error {
	ended := make(chan error, 1)
	go func() {
		var err error
		defer func() { ended <- err }() // also after runtime.Goexit
		Call(ctx, limit, &err, handler)
	}()
	overdue := time.NewTimer(limit + givenUp)
	defer overdue.Stop()
	select {
	case err := <-ended:
		return err
	case <-overdue.C:
		return ErrStuck
	case <-ctx.Done():
	}
	overdue.Reset(lastMoment)
	select {
	case err := <-ended:
		return err
	case <-overdue.C:
		return ErrStuck
	}
}
