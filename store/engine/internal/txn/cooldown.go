package txn

import (
	"math/rand/v2"
	"sync"
	"time"

	"github.com/countersign/countersign/internal/timer"
)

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
