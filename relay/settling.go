package relay

import (
	"context"
	"sync"

	"github.com/countersign/countersign/internal/timer"
)

const (
	fullGroup   = MaxOwners     // so many settlements wait for no others
	maxSettling = 2 * MaxOwners // with so many unfinished settlements, a relay claims nothing
)

// settling has the tasks that have freed their places, and whose results are not stored yet. It lets them reach the store
// in groups. It also limits them: claims are faster than receipts, so a relay would otherwise take a whole backlog into
// memory. It is safe for concurrent use.
type settling struct {
	left chan struct{} // has a value after a task has left

	mu    sync.Mutex
	tasks int
	group *settlementGroup // that still takes tasks, or nil
}

type settlementGroup struct {
	tasks    int
	gathered chan struct{}
	timer    *timer.Timer
}

func newSettling() *settling { return &settling{left: make(chan struct{}, 1)} }

// enter adds a task, which must call leave later. The channel is closed when the task should go to the store.
func (s *settling) enter() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.group == nil {
		opened := &settlementGroup{gathered: make(chan struct{})}
		opened.timer = timer.AfterFunc(gathering, func() {
			s.mu.Lock()
			defer s.mu.Unlock()
			s.closeGroup(opened)
		})
		s.group = opened
	}
	group := s.group
	group.tasks++
	s.tasks++
	if group.tasks == fullGroup {
		s.closeGroup(group)
	}
	return group.gathered
}

// closeGroup does nothing if the group is closed already. The caller holds s.mu.
func (s *settling) closeGroup(group *settlementGroup) {
	if s.group == group {
		s.group = nil
		group.timer.Stop()
		close(group.gathered)
	}
}

func (s *settling) leave() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.tasks--
	select {
	case s.left <- struct{}{}:
	default:
	}
}

// awaitRoom waits until a relay may claim more owners. It returns false if ctx ends first. Only one goroutine may call it.
func (s *settling) awaitRoom(ctx context.Context) bool {
	for s.isFull() {
		select {
		case <-s.left:
		case <-ctx.Done():
			return false
		}
	}
	return true
}

func (s *settling) isFull() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.tasks >= maxSettling
}
