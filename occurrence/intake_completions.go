package occurrence

import (
	"sync"
	"time"

	"github.com/countersign/countersign/internal/timer"
)

// completions lets the jobs of an [intake] share the commits of their completions, as the pauses between claims do for
// claimed jobs: see gather.go. It is safe for concurrent use.
//
// After a streak of completions that follow each other closely, the next ones wait for the end of a round. Rounds go on
// while completions still come in their second half. Otherwise the load is over, or the senders wait for these
// completions. So the next streak must be twice as long.
type completions struct {
	length time.Duration // of a round

	mu          sync.Mutex
	round       chan struct{} // is closed at its end; nil between rounds
	roundBegan  time.Time
	last        time.Time // of the latest completion
	streak      int
	streakBegan time.Time
	needed      int  // the streak that begins a round
	hasPaid     bool // completions have come in the second half of the last round
}

func newCompletions(length time.Duration) completions {
	return completions{length: length, needed: leastSample}
}

// await returns when a completion is to be stored.
func (c *completions) await(stopping <-chan struct{}) {
	if round := c.join(); round != nil {
		select {
		case <-round:
		case <-stopping:
		}
	}
}

// join returns a channel that is closed when the completion is to be stored, or nil for at once.
func (c *completions) join() <-chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := time.Now()
	gap := now.Sub(c.last)
	c.last = now
	if c.round != nil {
		return c.round
	}
	if c.streak == 0 || gap > c.length/2 {
		c.streak = 0
		c.streakBegan = now
	}
	c.streak++
	if c.streak < c.needed || !now.After(c.streakBegan) { // in a test, the clock can stand still
		return nil
	}
	c.round = make(chan struct{})
	c.roundBegan = now
	timer.AfterFunc(c.length, c.endRound)
	return c.round
}

// isStream reports whether jobs keep coming although their completions wait, so that no sender waits for them.
func (c *completions) isStream() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.hasPaid && time.Since(c.last) < c.length
}

func (c *completions) endRound() {
	c.mu.Lock()
	defer c.mu.Unlock()
	close(c.round)
	c.round = nil
	c.hasPaid = c.last.Sub(c.roundBegan) > c.length/2
	if c.hasPaid {
		c.needed = leastSample
		return
	}
	c.streak = 0
	c.needed = min(2*c.needed, mostSample)
}
