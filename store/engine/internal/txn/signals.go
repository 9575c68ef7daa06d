package txn

import (
	"strings"
	"sync"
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
