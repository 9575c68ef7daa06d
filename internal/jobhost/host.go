package jobhost

import (
	"sync"
	"time"

	"github.com/countersign/countersign/internal/isolation"
)

// AskAgain is how often a claim must ask again for a job that has to run alone in the process, and can't start yet.
// Otherwise the [Host] assumes that another process has taken the job, and stops holding other jobs back for it.
const AskAgain = time.Second

// A Host decides which jobs may run together in one process, so that a job which may have crashed a process does not
// take others down again. It counts the running jobs of all workers that share one store handle, which stands for their
// process. The rule is [isolation.State.Decide]. The zero value is ready to use.
type Host struct {
	mu         sync.Mutex
	running    [isolation.Alone + 1]int // the number of running jobs for each [isolation.Risk]
	youngest   time.Time                // when the latest job that may run alongside others was allowed to start
	drainUntil time.Time                // until this time, only a job that must run alone may start
	refused    bool                     // a job was denied its start since the last call of wake
	wake       func()
}

// OnRoom sets the callback that wakes waiting claims. The host calls it when a job finishes, and a job that it has
// earlier kept from starting may now be able to run.
func (h *Host) OnRoom(wake func()) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.wake = wake
}

// enter reports whether a job with the given crash risk may start alongside the running jobs, and if so counts it as
// running. patience is the longest that a job which must run alone waits for a running job to finish.
func (h *Host) enter(risk isolation.Risk, patience time.Duration) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	now := time.Now()
	verdict := h.state(now, patience).Decide(risk)
	switch {
	case verdict == isolation.Wait:
	// Hold other jobs back even if this job may start now, because its claim can withdraw the job and pick again.
	case risk == isolation.Alone:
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

// state summarises the running jobs for the rule that decides whether another job may start. A job that must run alone
// does not wait for handlers that have run for longer than patience. The caller holds h.mu.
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

// leave stops counting a job that was allowed to start, but never did.
func (h *Host) leave(risk isolation.Risk) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.running[risk]--
}

// finish stops counting a job that has run. It wakes the waiting claims if a job that was kept from starting may now be
// able to run.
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

// Admit reports whether a job with the given crash risk may run alongside the jobs that are running in this process,
// and if so counts it as running. A job that must run alone waits for a running job to finish only as long as patience.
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

// Withdraw undoes [Link.Admit] for the jobs that have not started, so that they no longer count as running in this
// process. It skips the jobs in keep.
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

// Start records that the worker starts a job which [Link.Admit] has allowed during the claim. The job counts as running
// in this process until done is called. Call done when the job's outcome is stored.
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

// Enter counts a job as running in this process although no claim has passed it to [Link.Admit]. The job must be an
// ordinary one, which is not suspected of causing crashes. ok is false if such jobs may not start now. Otherwise call
// done when the job's outcome is stored.
func (l *Link) Enter() (done func(), ok bool) {
	host := l.host.Load()
	return func() { host.finish(isolation.Ordinary) }, host.enter(isolation.Ordinary, 0)
}

// IsExclusive reports whether the process is reserved for a job that must run alone. No ordinary job may start then, so
// a claim need not search for one.
func (l *Link) IsExclusive() bool { return l != nil && l.host.Load().isExclusive() }
