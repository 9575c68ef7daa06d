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

// Signals wakes the goroutines of this process that wait for a notification, or "notice". A notice is a string that
// names what has changed, such as the jobs in a set of queues. The zero value is ready to use, and it is safe for
// concurrent use.
//
// A poller waits in three steps, which [UntilFound] repeats: it listens, polls the database, and pauses until it is
// woken or its time is up. A writer in this process wakes the poller with [Signals.Wake]. The notices of other
// processes arrive through [Shared.Heard]. They can get lost, so a notice only shortens a pause.
type Signals struct {
	mu      sync.Mutex
	waiting map[string]*signal
	// wakes counts how often each notification has fired. It has only the names that were passed to CountWakes.
	wakes map[string]uint64
}

// A signal is the wake-up channel that all goroutines share which wait for the same notification.
type signal struct {
	woken     chan struct{} // closed when the notification fires
	listeners int
}

// Listen returns a channel that is closed the next time that the named notification fires. Call it before you poll the
// database, so that no notification is missed, and call leave when you stop waiting.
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

// CountWakes returns a counter that grows each time that the named notification fires, also while nobody listens. The
// counter is never freed, so notice must be one of a fixed set of names.
func (s *Signals) CountWakes(notice string) uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	count := s.wakes[notice]
	Put(&s.wakes, notice, count)
	return count
}

// Wake wakes all goroutines of this process that listen for the named notification.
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

// WakeAll wakes all listening goroutines of this process, whichever notification they wait for.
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

// Notices is a set of notification names, safe for concurrent use.
type Notices struct {
	mu  sync.Mutex
	set map[string]bool
}

// Add adds a notification's name to the set.
func (n *Notices) Add(notice string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.set == nil {
		n.set = map[string]bool{}
	}
	n.set[notice] = true
}

// Take returns all notification names in the set, and empties the set.
func (n *Notices) Take() map[string]bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	set := n.set
	n.set = nil
	return set
}

// IdlePause is how long an idle worker waits between two polls for jobs, unless a notification wakes it. The aim is at
// most one query a second while idle. The pause is a little over a second, because schedules are polled too.
const IdlePause = 1100 * time.Millisecond

// nothingNew is the text of the error for a wait whose context ends before anything was found.
const nothingNew = "store: nothing new has come while the call was waiting"

// UntilFound calls poll repeatedly until poll returns results or an error, or until the duration wait has passed.
// Between two calls, it sleeps for the poll interval. The notification named notice ends that sleep early. So does the
// duration that poll returns, which is the time until more work is due.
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

// InTurn calls poll under the in-process lock with the given name. Goroutines thus poll for the same work one at a
// time, and don't block on each other's row locks. If InTurn can't get the lock within wait, it returns no results and
// no error.
//
// It calls poll without the lock if wait is not positive, or if the caller is in a user's transaction (joined).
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

// Watch makes the driver listen for the notifications of other processes. It returns how long an idle worker may wait
// before it polls again.
func (s *Shared) Watch(ctx context.Context, db driver.Driver) (time.Duration, error) {
	every, err := db.Watch(ctx, s.Heard)
	return max(every, IdlePause), err
}

// Pause sleeps between two polls of the database: until woken is closed or the poll interval ends, and at most for
// maxPause. It returns an error if ctx ends, or if the driver refuses to listen for notifications.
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

// Heard wakes the goroutines that listen for a notification which has come from another process. An empty name wakes
// all listeners. Notifications of new work are throttled, so their wake-up may come later: see [WorkNotice].
func (s *Shared) Heard(notice string) {
	if notice == "" { // the driver may have missed notifications, so every listener must poll
		s.Signals.WakeAll()
		return
	}
	if strings.HasPrefix(notice, WorkNotice) {
		s.cooldowns.hear(&s.Signals, notice)
		return
	}
	s.Signals.Wake(notice)
}

// WorkNotice is the name prefix of the notifications that announce new work. They wake the workers of all processes,
// although only one worker can get the work.
//
// To save useless polls, such notifications from other processes are throttled: the first wakes its listeners at once
// and starts a cooldown, and later ones wake them only when the cooldown ends. The cooldown's length is random, so the
// processes of a fleet poll one after another, and one of them polls soon. Notifications from within the process are
// never delayed.
const WorkNotice = "queue\x1f"

// minCooldown and maxCooldown bound a random pause that throttles wake-ups. After another process's notification has
// woken the local workers, the same notification can't wake them again during that pause.
const minCooldown, maxCooldown = 50 * time.Millisecond, 150 * time.Millisecond

// cooldowns limits how often other processes' notifications of new work wake this process's workers. After each
// wake-up, it delays the next one with the same notification name for a short time. It is safe for concurrent use, and
// the zero value is ready to use.
type cooldowns struct {
	mu       sync.Mutex
	byNotice map[string]*cooldown
}

// A cooldown is a short period after a notification has woken the workers. If the same notification arrives again in
// that period, it only sets hasHeard. The workers are then woken when the period ends.
type cooldown struct{ hasHeard bool }

// hear wakes the listeners of a notification, and starts a cooldown: a short period that delays further wake-ups. If a
// cooldown is running already, the listeners are woken when it ends.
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

// end ends a notification's cooldown, the period in which it wakes no listeners. It reports whether the notification
// arrived during that period. If c is not nil, only the cooldown c is ended, and a newer one keeps running.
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

// FoundWork stops throttling the named notification of new work, and delivers any wake-up that the throttle has
// delayed. Call it when a poll has found work. A process that is the only one to serve a queue then starts each job at
// once.
func (s *Shared) FoundWork(notice string) {
	if s.cooldowns.end(notice, nil) {
		s.Signals.Wake(notice)
	}
}
