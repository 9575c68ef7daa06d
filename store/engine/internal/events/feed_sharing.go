package events

import (
	"sync/atomic"
	"time"

	"github.com/countersign/countersign/store/engine/internal/txn"
)

const (
	sharingPatience = 250 * time.Millisecond // how long a caller waits for a request that it shares
	sharingPause    = 5 * time.Second        // how long nothing is shared after such a wait was in vain
)

// feedSharing has what the readers of the feed in a process share: their looks, and the commits of their cursors.
//
// A shared request can hang, as on a connection that has gone silent. That must not stop all projections. So a caller
// that loses patience sends a request of its own, and so do all callers for a while.
type feedSharing struct {
	looks    sharedLooks
	cursors  txn.Executor
	pausedAt atomic.Pointer[time.Time]
}

// isOn reports whether a call may share a request. The receiver is nil in a caller's transaction, which sees its own
// writes, and for which others of this process may wait.
func (s *feedSharing) isOn() bool {
	if s == nil {
		return false
	}
	pausedAt := s.pausedAt.Load()
	return pausedAt == nil || time.Since(*pausedAt) >= sharingPause
}

func (s *feedSharing) pause() { s.pausedAt.Store(new(time.Now())) }
