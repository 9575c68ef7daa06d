package runner

import (
	"sync"
	"time"
)

const (
	// claimGap is how long a busy worker can take from the end of its last job to its next claim.
	claimGap = 100 * time.Millisecond

	// maxWaitingGap is above the gaps of the rate limits that a drain always waits for. A job that has waited through a
	// longer gap has not kept the drain open: it has only begun because other work did.
	maxWaitingGap = 2 * time.Second
)

// A Streak counts the minutes for which certain jobs have kept a [Drain] open without a break. The zero value is ready
// for use, and is safe for concurrent use.
//
// A gap between two jobs is no break in these cases:
//
//   - The gap is at most [claimGap].
//   - The gap is at most [maxWaitingGap], and the second job was already due when the first one ended.
//   - The drain has waited for the second job on purpose: see [Streak.Wait].
type Streak struct {
	mu      sync.Mutex
	running int       // jobs
	since   time.Time // the end of the latest break
	until   time.Time // the latest end of a job or a wait; that of a wait can be in the future
	earlier int       // the minutes before the latest break
}

// Join adds the jobs of a claim that began at askedAt. waited is how long the oldest of them had been due. Call
// [Streak.Leave] for each job.
func (s *Streak) Join(jobs int, askedAt time.Time, waited time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.restartAfterBreak(askedAt, waited)
	s.running += jobs
}

// Leave says that a job has ended.
func (s *Streak) Leave() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.running--
	s.extend(time.Now())
}

// Wait says that the drain stays open for a due job that can only begin after a pause.
func (s *Streak) Wait(pause time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	s.restartAfterBreak(now, maxWaitingGap)
	s.extend(now.Add(pause))
}

// Minutes returns how many whole minutes have passed without a break. The count never falls.
func (s *Streak) Minutes() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	end := time.Now()
	if s.running == 0 && s.until.Before(end) {
		end = s.until
	}
	return s.earlier + int(end.Sub(s.since)/time.Minute)
}

// restartAfterBreak drops the incomplete minute if the gap before next was a break. The caller holds s.mu.
func (s *Streak) restartAfterBreak(next time.Time, waited time.Duration) {
	longestGap := max(claimGap, min(waited, maxWaitingGap))
	if s.running > 0 || next.Sub(s.until) <= longestGap {
		return
	}
	s.earlier += int(s.until.Sub(s.since) / time.Minute)
	s.since = time.Now()
	s.until = s.since
}

// extend moves s.until forward. The caller holds s.mu.
func (s *Streak) extend(until time.Time) {
	if until.After(s.until) {
		s.until = until
	}
}
