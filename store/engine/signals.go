package engine

import "sync"

// signals wakes goroutines of this process that wait for a notice: see notice and queueNotice.
type signals struct {
	mu      sync.Mutex
	waiting map[string]*signal
}

// A signal is shared by all goroutines that wait for the same notice.
type signal struct {
	woken     chan struct{} // closed by wake
	listeners int
}

// listen returns a channel that the next wake closes. The caller must call leave when
// it stops waiting. Call listen before you check for new events, so that no wake is
// missed.
func (s *signals) listen(notice string) (woken <-chan struct{}, leave func()) {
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
		if one.listeners--; one.listeners == 0 && s.waiting[notice] == one {
			delete(s.waiting, notice)
		}
	}
}

func (s *signals) wake(notice string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if one := s.waiting[notice]; one != nil {
		close(one.woken)
		delete(s.waiting, notice)
	}
}

func (s *signals) wakeAll() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for notice, one := range s.waiting {
		close(one.woken)
		delete(s.waiting, notice)
	}
}
