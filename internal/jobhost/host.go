package jobhost

import (
	"sync"
	"time"

	"github.com/countersign/countersign/internal/isolation"
)

// AskAgain is how often a claim must ask for a job that was not admitted. Otherwise the host
// assumes that another process has taken it, and stops making room.
const AskAgain = time.Second

// A Host keeps the [isolation.State] for all workers on one store handle, which stands for their
// process. The zero value is ready to use.
type Host struct {
	mu         sync.Mutex
	running    [isolation.Alone + 1]int // by risk
	youngest   time.Time                // when a job was last admitted that runs beside others
	drainUntil time.Time                // no other job is admitted before
	refused    bool                     // a job was not admitted since the last call of wake
	wake       func()
}

// OnRoom sets the function that wakes claims when a job that was not admitted may fit.
func (h *Host) OnRoom(wake func()) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.wake = wake
}

// enter counts a job as running, if it may run.
func (h *Host) enter(risk isolation.Risk, patience time.Duration) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	now := time.Now()
	verdict := h.state(now, patience).Decide(risk)
	switch {
	case verdict == isolation.Wait:
	case risk == isolation.Alone: // also if it may run, because its claim can withdraw it and pick again
		h.drainUntil = now.Add(3 * AskAgain)
	default:
		h.youngest = now
	}
	if verdict != isolation.Run {
		h.refused = true
		return false
	}
	h.running[risk]++
	return true
}

// state describes the process. A drain does not wait for handlers that have outlasted patience. The caller holds h.mu.
func (h *Host) state(now time.Time, patience time.Duration) isolation.State {
	isIdle := h.running[isolation.Ordinary] == 0 && h.running[isolation.Suspect] == 0
	return isolation.State{
		HasAlone:   h.running[isolation.Alone] > 0,
		HasSuspect: h.running[isolation.Suspect] > 0,
		IsDraining: now.Before(h.drainUntil),
		IsDrained:  isIdle || now.Sub(h.youngest) >= patience,
	}
}

func (h *Host) isExclusive() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.state(time.Now(), 0).IsExclusive()
}

// leave frees the slot of a job that was not started.
func (h *Host) leave(risk isolation.Risk) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.running[risk]--
}

// finish frees the slot of a job that has run.
func (h *Host) finish(risk isolation.Risk) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.running[risk]--
	if risk == isolation.Alone {
		h.drainUntil = time.Time{}
	}
	if h.refused && h.wake != nil && (risk != isolation.Ordinary || h.running[isolation.Ordinary] == 0) {
		h.refused = false
		h.wake()
	}
}

// Admit reserves a slot for a job, unless it may not run beside the others now. A job that must
// run alone waits for ordinary ones only as long as patience.
func (l *Link) Admit(job Job, risk isolation.Risk, patience time.Duration) bool {
	if l == nil {
		return true
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if _, again := l.admitted[job]; again {
		return true
	}
	if !l.host.Load().enter(risk, patience) {
		return false
	}
	l.admitted[job] = risk
	return true
}

// Withdraw frees the slots of admitted jobs that were not started, except for those to keep.
func (l *Link) Withdraw(keep map[Job]bool) {
	if l == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for job, risk := range l.admitted {
		if !keep[job] {
			l.host.Load().leave(risk)
			delete(l.admitted, job)
		}
	}
}

// Start takes over the slot of a claimed job. Call done when its outcome is stored.
func (l *Link) Start(job Job) (done func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	risk, ok := l.admitted[job]
	if !ok {
		return func() {}
	}
	delete(l.admitted, job)
	return func() { l.host.Load().finish(risk) }
}

// Enter counts an ordinary job that no claim has admitted, unless it may not run now. Call done when its outcome is
// stored.
func (l *Link) Enter() (done func(), ok bool) {
	host := l.host.Load()
	return func() { host.finish(isolation.Ordinary) }, host.enter(isolation.Ordinary, 0)
}

// IsExclusive reports whether no ordinary job is admitted now, so that a search for one is in vain.
func (l *Link) IsExclusive() bool { return l != nil && l.host.Load().isExclusive() }
