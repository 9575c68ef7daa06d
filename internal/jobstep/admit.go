package jobstep

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/timer"
)

// grace is how long one goroutine of a handler waits for another one that may be about to begin or end a step.
const grace = time.Second

// mostDoublings is how often the grace for a call in doubt is doubled at most.
const mostDoublings = 6

var errStopping = fmt.Errorf("the worker is stopping, and another one will run this step: %w", countersign.ErrRetryable)

// Admit returns nil if the function of a running step may begin. It may not while the worker stops, or while a call of an earlier
// attempt is in doubt. Then Admit halts the attempt, in the second case with the error that inDoubt makes of that call.
//
// Parallel steps are the reason why it can wait first:
//
//   - Handlers often cancel all their goroutines at the first error, as errgroup does. That would cut off the calls under way, and
//     put them in doubt. So a step is refused only when all other running steps wait here too.
//   - The call in doubt can belong to a goroutine that has not reached it yet. So it gets a moment to enter. If its look-up ends
//     the doubt, the waiting steps go on. If the refusal could cancel that goroutine, the moment grows with each attempt.
func (a *Attempt) Admit(ctx context.Context, inDoubt func(call Step) error) error {
	a.addWaiting(1)
	defer a.addWaiting(-1)
	var graceEnds <-chan struct{}
	isGraceOver := a.held == nil // without a worker, no other step can enter
	for {
		a.mu.Lock()
		halt := a.halt
		isStopping := a.IsStopping()
		doubt, hasDoubt := a.firstDoubt()
		if halt.Err != nil || (!isStopping && !hasDoubt) {
			a.mu.Unlock()
			return cmp.Or(halt.Err, a.Interrupted(ctx))
		}
		areOthersAtWork := a.running > a.waiting
		patience := a.graceFor(ctx, doubt)
		changed := a.nextChange()
		a.mu.Unlock()

		switch {
		case areOthersAtWork && ctx.Err() == nil:
		case isStopping:
			return a.Halt(ctx, Halt{Err: errStopping, Reason: Stopping})
		case isGraceOver, ctx.Err() != nil:
			return a.Halt(ctx, Halt{Err: inDoubt(doubt), Reason: Blocked})
		case graceEnds == nil:
			graceEnds = timer.After(patience)
		}
		select {
		case <-changed:
		case <-ctx.Done():
		case <-graceEnds:
			graceEnds = nil
			isGraceOver = true
		}
	}
}

// graceFor returns how long a step with this context waits for a call in doubt to enter. It needs a.mu.
func (a *Attempt) graceFor(ctx context.Context, call Step) time.Duration {
	if ctx.Done() == a.ended { // nobody can cancel the call's goroutine, so its look-up can also follow the refusal
		return grace
	}
	return grace << min(max(a.epoch-call.Epoch, 1)-1, mostDoublings)
}

func (a *Attempt) addWaiting(n int) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.waiting += n
	a.broadcast()
}

// IsStopping reports whether the worker was told to stop.
func (a *Attempt) IsStopping() bool {
	select {
	case <-a.stopping:
		return true
	default:
		return false
	}
}

// noteDoubts follows the read of the stored steps. A call that this epoch has begun is not in doubt: it runs in another goroutine.
func (a *Attempt) noteDoubts(epoch uint64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.epoch = epoch
	for _, s := range a.stored {
		if s.State == Open && s.Epoch < epoch {
			a.doubts = append(a.doubts, s)
		}
	}
	slices.SortFunc(a.doubts, func(x, y Step) int { return strings.Compare(x.Name, y.Name) })
}

// firstDoubt needs a.mu.
func (a *Attempt) firstDoubt() (call Step, found bool) {
	if len(a.doubts) == 0 {
		return Step{}, false
	}
	return a.doubts[0], true
}

// FindDoubt returns a call of an earlier attempt that is still in doubt. It reads the steps unless [Attempt.Stored] has done so.
func (a *Attempt) FindDoubt(epoch uint64, read ReadFunc) (call Step, found bool, err error) {
	if epoch == 1 {
		return Step{}, false, nil
	}
	if _, err := a.load(epoch, read); err != nil {
		return Step{}, false, err
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	call, found = a.firstDoubt()
	return call, found, nil
}

// EndDoubt says that it is known now whether a call has happened.
func (a *Attempt) EndDoubt(name string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.doubts = slices.DeleteFunc(a.doubts, func(s Step) bool { return s.Name == name })
	a.broadcast()
}
