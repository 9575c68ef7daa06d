package runner

import (
	"context"
	"maps"
	"sync"
	"time"

	"github.com/countersign/countersign/internal/timer"
)

const (
	catchUpTime = time.Second           // how long other writers wait for late renewals, at most
	stallPoll   = 50 * time.Millisecond // how often a lease looks whether a stall is over
)

// A Stall keeps leases alive while a user's transaction in this process holds the only write lock
// of a database. They can't be renewed meanwhile, but nobody can take them over either. After the
// transaction, their renewals go before other writers. The zero value is ready to use.
type Stall struct {
	mu       sync.Mutex
	began    time.Time       // when the last transaction got the lock
	locked   bool            // it still has the lock
	renewing map[*Lease]bool // leases that try to write their renewal
	late     map[*Lease]bool // those of them that the last transaction has held up
	caughtUp chan struct{}   // closed when late becomes empty
	deadline time.Time       // for the late ones
}

// Join is called for each request that wants the write lock. It ignores all but renewals.
func (s *Stall) Join(ctx context.Context) {
	l := urgencyOf(ctx).renewal
	if l == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if ctx.Err() != nil {
		return // the attempt is over, so nobody would call leave
	}
	if s.renewing == nil {
		s.renewing = map[*Lease]bool{}
	}
	s.renewing[l] = true
	l.stall.Store(s)
	l.joined.Store(true)
}

// leave says that a lease no longer waits for the lock. s can be nil.
func (s *Stall) leave(l *Lease) {
	if s == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.renewing, l)
	if s.late[l] && len(s.late) == 1 {
		close(s.caughtUp)
	}
	delete(s.late, l)
}

// Begin says that a user's transaction has got the write lock.
func (s *Stall) Begin() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.began = time.Now()
	s.locked = true
}

// End says that the write lock is free. It does nothing without a [Stall.Begin] before.
func (s *Stall) End() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.locked && len(s.renewing) > 0 {
		s.late = maps.Clone(s.renewing)
		s.caughtUp = make(chan struct{})
		s.deadline = time.Now().Add(catchUpTime)
	}
	s.locked = false
}

// AwaitRenewals waits for the renewals that the last transaction has held up, at most a second.
// A claim that went first would take over their leases.
func (s *Stall) AwaitRenewals(ctx context.Context) {
	s.mu.Lock()
	anyLate := len(s.late) > 0
	caughtUp := s.caughtUp
	deadline := s.deadline
	s.mu.Unlock()
	if !anyLate {
		return
	}
	select {
	case <-caughtUp:
	case <-timer.After(time.Until(deadline)):
	case <-ctx.Done():
	}
}

// protects reports whether the stall holds up the renewal of a lease, and has begun before its
// expiry. s can be nil.
func (s *Stall) protects(l *Lease, expiry time.Time) bool {
	if s == nil {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	catchingUp := s.late[l] && time.Now().Before(s.deadline)
	return s.renewing[l] && s.began.Before(expiry) && (s.locked || catchingUp)
}
