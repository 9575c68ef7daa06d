package lease

import (
	"errors"
	"math/rand/v2"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// busyPause is about how long a worker waits while another one claims from the same trigger. The
// pauses grow if that takes long.
const busyPause = 5 * time.Millisecond

// ErrTriggerLocked says that a poll found nothing, because others have locked a trigger or its first jobs, or the store is busy.
var ErrTriggerLocked = errors.New("engine: the trigger is locked")

// LockPauses spaces the polls of a claim that keeps meeting the locks of other workers.
type LockPauses struct{ waited time.Duration }

// After takes the results of a poll, and turns ErrTriggerLocked into a short pause.
func (p *LockPauses) After(next time.Duration, err error) (time.Duration, error) {
	if !errors.Is(err, ErrTriggerLocked) {
		p.waited = 0
		return next, err
	}
	// No notice tells that a lock was released. The jitter keeps the workers from coming back together.
	jittered := busyPause/2 + time.Duration(rand.Uint32())%busyPause
	next = min(next, txn.IdlePause, max(p.waited/4, jittered))
	p.waited += next
	return next, nil
}

// TurnOf returns the name of the lock that lets the claims of a process poll a scope one after another.
func TurnOf(scope countersign.Scope) string { return scope.EventStore + "\x00" + scope.Namespace }
