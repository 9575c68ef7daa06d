package txn

import (
	"context"
	"errors"
	"math/rand/v2"
	"strings"
	"sync"
	"time"

	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/internal/timer"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
)

// Signals wakes the goroutines of this process that wait for a notice. A notice is a text that names what has changed,
// such as the jobs of an event store. The zero value is ready to use, and it is safe for concurrent use.
//
// A poller waits in three steps, which [UntilFound] repeats: it listens, polls the database, and pauses until it is
// woken or its time is up. A writer of this process wakes it with [Signals.Wake]. The notices of other processes arrive
// through [Shared.Heard]. They can get lost, so a notice only shortens a pause.
type Signals struct {
	mu      sync.Mutex
	waiting map[string]*signal
	wakes   map[string]uint64 // counts the wakes of each notice that was passed to CountWakes
}

// A signal is shared by all goroutines that wait for the same notice.
type signal struct {
	woken     chan struct{} // closed by Wake
	listeners int
}

// Listen returns a channel that is closed at the next wake of a notice. Call it before you poll, so that no wake is
// missed, and call leave when you stop waiting.
func (s *Signals) Listen(notice string) (woken <-chan struct{}, leave func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.waiting == nil {
		s.waiting = map[string]*signal{}
	}
	one := s.waiting[notice]
	if one == nil {
		one = &signal{woken: make(chan struct{})}
		s.waiting[notice] = one
	}
	one.listeners++
	return one.woken, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		one.listeners--
		if one.listeners == 0 && s.waiting[notice] == one {
			delete(s.waiting, notice)
		}
	}
}

// CountWakes returns a number that grows with each wake of a notice, also while nobody listens. The notice takes memory
// for ever, so it must be one of a fixed set.
func (s *Signals) CountWakes(notice string) uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	count := s.wakes[notice]
	Put(&s.wakes, notice, count)
	return count
}

// Wake wakes all goroutines that listen for a notice.
func (s *Signals) Wake(notice string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, isCounted := s.wakes[notice]; isCounted {
		s.wakes[notice]++
	}
	if one := s.waiting[notice]; one != nil {
		close(one.woken)
		delete(s.waiting, notice)
	}
}

// WakeAll wakes all listeners, whichever notice they wait for.
func (s *Signals) WakeAll() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for notice := range s.wakes {
		s.wakes[notice]++
	}
	for notice, one := range s.waiting {
		close(one.woken)
		delete(s.waiting, notice)
	}
}

// Notices is a set of notices, safe for concurrent use.
type Notices struct {
	mu  sync.Mutex
	set map[string]bool
}

// Add adds a notice to the set.
func (n *Notices) Add(notice string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.set == nil {
		n.set = map[string]bool{}
	}
	n.set[notice] = true
}

// Take returns the set, and empties it.
func (n *Notices) Take() map[string]bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	set := n.set
	n.set = nil
	return set
}

// IdlePause is how long an idle worker waits between two polls if no notice wakes it. Together with its polls of the
// schedules, it then queries the database at most once a second.
const IdlePause = 1100 * time.Millisecond

// nothingNew is the text of the error for a wait whose context ends before anything was found.
const nothingNew = "store: nothing new has come while the call was waiting"

// UntilFound calls poll until it finds something or fails, or until wait has passed. Between two calls it pauses until
// the notice comes. poll also returns the time until more work is due, which limits that pause.
func UntilFound[T any](ctx context.Context, db driver.Driver, s *Shared, notice string, wait time.Duration, poll func() ([]T, time.Duration, error)) ([]T, error) {
	deadline := time.Now().Add(wait)
	polls := runner.Wait{Pending: nothingNew}
	for {
		woken, leave := s.Signals.Listen(notice)
		var found []T
		var next time.Duration
		err := polls.Look(ctx, func() (err error) {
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

// InTurn calls poll while it holds this process's lock for a name. Otherwise many workers or relays would poll for the
// same work, and run into each other's row locks. It returns nothing if the lock stays taken for all of wait. A caller
// that can't wait, or is in a user's transaction, polls without the lock.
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

// Watch makes the driver listen for the notices of other processes. It returns how long an idle worker may wait before
// it polls again.
func (s *Shared) Watch(ctx context.Context, db driver.Driver) (time.Duration, error) {
	every, err := db.Watch(ctx, s.Heard)
	return max(every, IdlePause), err
}

// Pause waits until woken is closed or the next poll is due, and at most for maxPause. It returns an error if ctx ends,
// or if the driver can't be watched.
func (s *Shared) Pause(ctx context.Context, db driver.Driver, woken <-chan struct{}, maxPause time.Duration) error {
	pause, err := s.Watch(ctx, db)
	if err != nil {
		return runner.StillPending(ctx, nothingNew, runner.ExplainWaitInTx(err))
	}
	due, stopTimer := timer.Start(min(maxPause, pause))
	defer stopTimer()
	select {
	case <-woken:
	case <-due:
	case <-ctx.Done():
	}
	return runner.StillPending(ctx, nothingNew, store.CheckContext(ctx))
}

// Heard wakes the listeners of a notice that has come from another process. An empty notice wakes all listeners, and a
// [WorkNotice] may be delayed by its cooldown.
func (s *Shared) Heard(notice string) {
	if notice == "" { // the driver may have missed notices
		s.Signals.WakeAll()
		return
	}
	if strings.HasPrefix(notice, WorkNotice) {
		s.cooldowns.hear(&s.Signals, notice)
		return
	}
	s.Signals.Wake(notice)
}

// WorkNotice is the prefix of notices that wake the workers of all processes, although only one of them can get the
// work.
//
// To save useless polls, such notices from other processes have a cooldown: the first wakes its listeners at once, and
// later ones only when the cooldown ends. Its length is random, so the processes of a fleet poll one after another, and
// one of them polls soon. Notices from within the process are never delayed.
const WorkNotice = "queue\x1f"

// minCooldown and maxCooldown bound the random length of a [WorkNotice]'s cooldown.
const minCooldown, maxCooldown = 50 * time.Millisecond, 150 * time.Millisecond

// cooldowns holds the running cooldown of each [WorkNotice]. It is safe for concurrent use, and the zero value has
// none.
type cooldowns struct {
	mu       sync.Mutex
	byNotice map[string]*cooldown
}

// A cooldown is one period in which a notice is held back. hasHeard says that the notice has come during it.
type cooldown struct{ hasHeard bool }

// hear wakes the listeners of a notice and starts a cooldown. If one is running already, the wake waits for its end.
func (all *cooldowns) hear(signals *Signals, notice string) {
	all.mu.Lock()
	defer all.mu.Unlock()
	if c := all.byNotice[notice]; c != nil {
		c.hasHeard = true
		return
	}
	signals.Wake(notice)
	c := &cooldown{}
	Put(&all.byNotice, notice, c)
	timer.AfterFunc(minCooldown+rand.N(maxCooldown-minCooldown), func() {
		if all.end(notice, c) {
			all.hear(signals, notice)
		}
	})
}

// end ends the running cooldown of a notice, and reports whether it has held a wake back. If c is not nil, it ends only
// that cooldown.
func (all *cooldowns) end(notice string, c *cooldown) (hasHeard bool) {
	all.mu.Lock()
	defer all.mu.Unlock()
	current := all.byNotice[notice]
	if current == nil || (c != nil && c != current) {
		return false
	}
	delete(all.byNotice, notice)
	return current.hasHeard
}

// FoundWork ends the cooldown of a [WorkNotice]. Call it when a poll has found work, so that a worker without rivals
// starts each job at once.
func (s *Shared) FoundWork(notice string) {
	if s.cooldowns.end(notice, nil) {
		s.Signals.Wake(notice)
	}
}
