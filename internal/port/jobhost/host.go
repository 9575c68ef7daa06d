package jobhost

import (
	"sync"
	"time"
)

// A Risk says which other jobs a job may share a process with. When a process dies, the leases of
// all its jobs end, and nothing tells which of them is to blame. If they kept running together,
// they would all use up their attempts.
type Risk int

const (
	// Ordinary jobs run together.
	Ordinary Risk = iota
	// A Suspect runs beside ordinary jobs only.
	Suspect
	// A job on its LastChance runs alone, so that no other one can get it quarantined.
	LastChance
)

// RiskOfTakeover returns the risk of a job whose lease has ended after so many attempts. One crash
// is usually no job's fault, so the recovery from it is not slowed down.
func RiskOfTakeover(attempts, limit int) Risk {
	switch {
	case attempts+1 >= limit:
		return LastChance
	case attempts > 1:
		return Suspect
	}
	return Ordinary
}

// AskAgain is how often a claim must ask for a job that was not admitted. Otherwise the host
// assumes that another process has taken it, and stops making room.
const AskAgain = time.Second

// A Host counts the running jobs of all workers on one store handle, which stands for their
// process. The zero value is ready to use.
type Host struct {
	mu         sync.Mutex
	running    [LastChance + 1]int // by risk
	youngest   time.Time           // when a job was last admitted that runs beside others
	drainUntil time.Time           // no other job is admitted before
	refused    bool                // a job was not admitted since the last call of wake
	wake       func()
}

// OnRoom sets the function that wakes claims when a job that was not admitted may fit.
func (h *Host) OnRoom(wake func()) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.wake = wake
}

// enter counts a job as running, if it may run.
func (h *Host) enter(risk Risk, patience time.Duration) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	var fits bool
	switch {
	case h.running[LastChance] > 0:
	case risk == LastChance:
		fits = h.drain(patience)
	default:
		fits = !h.isDraining() && (risk == Ordinary || h.running[Suspect] == 0)
		if fits {
			h.youngest = time.Now()
		}
	}
	if fits {
		h.running[risk]++
	} else {
		h.refused = true
	}
	return fits
}

// drain keeps new jobs out until a job can run alone, and reports whether it can. Handlers that
// have outlasted patience without killing the process are not waited for: one that takes hours
// would stop the queue.
func (h *Host) drain(patience time.Duration) bool {
	now := time.Now()
	h.drainUntil = now.Add(3 * AskAgain)
	return h.running[Suspect] == 0 && h.running[Ordinary] == 0 || now.Sub(h.youngest) >= patience
}

func (h *Host) isDraining() bool { return !h.drainUntil.IsZero() && time.Now().Before(h.drainUntil) }

func (h *Host) isExclusive() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.running[LastChance] > 0 || h.isDraining()
}

// leave frees the place of a job that was not started.
func (h *Host) leave(risk Risk) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.running[risk]--
}

// finish frees the place of a job that has run.
func (h *Host) finish(risk Risk) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.running[risk]--
	if risk == LastChance {
		h.drainUntil = time.Time{}
	}
	if h.refused && h.wake != nil && (risk != Ordinary || h.running[Ordinary] == 0) {
		h.refused = false
		h.wake()
	}
}
