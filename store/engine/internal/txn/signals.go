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

// Signals wakes goroutines of this process that wait for a notice. A notice is a text that names what has changed.
type Signals struct {
	mu      sync.Mutex
	waiting map[string]*signal
	wakes   map[string]uint64 // of the notices that [Signals.CountWakes] was asked for
}

// A signal is shared by all goroutines that wait for the same notice.
type signal struct {
	woken     chan struct{} // closed by wake
	listeners int
}

// Listen returns a channel that the next wake closes. The caller must call leave when
// it stops waiting. Call listen before you check for new events, so that no wake is
// missed.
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

// Wake wakes those who wait for a notice.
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

// WakeAll wakes all who wait.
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

// Add adds a notice.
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

// Heard wakes those who wait for what another process has written.
func (s *Shared) Heard(notice string) {
	if notice == "" { // some may have been missed
		s.Signals.WakeAll()
		return
	}
	if strings.HasPrefix(notice, WorkNotice) {
		s.cooldowns.hear(&s.Signals, notice)
		return
	}
	s.Signals.Wake(notice)
}

// WorkNotice begins the notices that wake the workers of all processes, although only one of them can get the work. So the first one from
// another process passes at once, and later ones only at the end of a cooldown. Its length is random, so that the processes of a fleet
// look one after another, and some process looks soon. Notices from within the process always pass.
const WorkNotice = "queue\x1f"

const minCooldown, maxCooldown = 50 * time.Millisecond, 150 * time.Millisecond

// cooldowns are those of each notice. They are safe for concurrent use, and the zero value has none.
type cooldowns struct {
	mu       sync.Mutex
	byNotice map[string]*cooldown
}

type cooldown struct{ hasHeard bool }

// hear wakes the listeners of a notice now, or at the end of its cooldown.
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

// end ends a notice's cooldown if it is c, or if c is nil. It reports whether that has held a notice back.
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

// FoundWork ends the cooldown of a [WorkNotice]. So a worker that has no rivals starts each job at once.
func (s *Shared) FoundWork(notice string) {
	if s.cooldowns.end(notice, nil) {
		s.Signals.Wake(notice)
	}
}
