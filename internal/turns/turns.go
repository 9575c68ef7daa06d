// Package turns has named locks within one process, so that callers with the same name run one after another.
package turns

import (
	"context"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/timer"
)

// Turns is a set of in-process locks, one for each name. Callers get a lock in the order of their arrival. Names that
// nobody locks or waits for take no memory. The zero value is ready to use.
type Turns struct {
	mu  sync.Mutex
	all map[string]*turn
}

type turn struct {
	held    chan struct{} // the lock itself, full while held; a channel, so that a context can end the wait
	callers int           // how many callers hold the lock or wait for it; guarded by Turns.mu
}

// Lock takes the lock for name, and returns the function that releases it. If the lock is not free within the duration
// patience, Lock returns [context.DeadlineExceeded]. If ctx ends first, it returns the context's error. It takes a free
// lock even if patience is 0.
func (t *Turns) Lock(ctx context.Context, name string, patience time.Duration) (unlock func(), err error) {
	if ctx.Err() != nil {
		return nil, countersign.ContextError(ctx)
	}
	mine := t.join(name)
	unlock = func() {
		<-mine.held
		t.leave(name, mine)
	}
	select {
	case mine.held <- struct{}{}:
		return unlock, nil
	default:
	}
	due, stopTimer := timer.Start(patience)
	defer stopTimer()
	select {
	case mine.held <- struct{}{}:
		return unlock, nil
	case <-ctx.Done():
		err = countersign.ContextError(ctx)
	case <-due:
		err = context.DeadlineExceeded
	}
	t.leave(name, mine)
	return nil, err
}

func (t *Turns) join(name string) *turn {
	t.mu.Lock()
	defer t.mu.Unlock()
	mine := t.all[name]
	if mine == nil {
		if t.all == nil {
			t.all = map[string]*turn{}
		}
		mine = &turn{held: make(chan struct{}, 1)}
		t.all[name] = mine
	}
	mine.callers++
	return mine
}

func (t *Turns) leave(name string, mine *turn) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if mine.callers--; mine.callers == 0 {
		delete(t.all, name)
	}
}
