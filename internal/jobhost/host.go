package jobhost

import (
	"sync"
	"time"

	"github.com/countersign/countersign/internal/isolation"
)

// AskAgain is how often a worker must try again to claim a job that has to run alone, because the job is suspected of
// crashing processes. While these tries continue, the process starts no other jobs. If they stop, the [Host] assumes
// that another process has taken the job, and lets other jobs start again.
const AskAgain = time.Second

// A Host decides which jobs may run at the same time in one process. It isolates jobs that are suspected of crashing a
// process, so that another crash does not interrupt innocent jobs. All workers that use the same store handle share one
// Host, and count as one process. [isolation.State.Decide] has the rule. The zero value is ready to use.
type Host struct {
	mu         sync.Mutex
	running    [isolation.Alone + 1]int // the number of running jobs for each [isolation.Risk]
	youngest   time.Time                // when the latest job started, not counting jobs that must run alone
	drainUntil time.Time                // until this time, only a job that must run alone may start
	refused    bool                     // a job was not allowed to start, and waiting claims have not been woken since
	wake       func()
}

// OnRoom sets the callback that wakes waiting claims when a job finishes. The Host calls it only if it has refused to
// start a job alongside the running ones, and that job may now be able to start.
func (h *Host) OnRoom(wake func()) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.wake = wake
}

// enter reports whether a job may start alongside the running jobs, and if so counts it as running. risk says how
// strongly the job is suspected of crashing processes. A job that must run alone waits for the running jobs, but not
// for those that have already run for longer than patience.
func (h *Host) enter(risk isolation.Risk, patience time.Duration) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	now := time.Now()
	verdict := h.state(now, patience).Decide(risk)
	switch {
	case verdict == isolation.Wait:
	// This job must run alone, so keep other jobs from starting for a while. Do so even if the job can start now: the
	// claim may drop its selected jobs and select again, and no other job must start in between.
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

// state returns a summary of the running jobs, from which [isolation.State.Decide] decides whether another job may
// start. Jobs that have run for longer than patience no longer delay a job that must run alone. The caller holds h.mu.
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

// leave removes a job from the count of running jobs. Use it for a job that [Host.enter] has allowed to start, but that
// the worker will not run after all.
func (h *Host) leave(risk isolation.Risk) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.running[risk]--
}

// finish removes a finished job from the count of running jobs. If other jobs were not allowed to start and may now be
// able to, finish wakes the waiting claims.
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

// Admit reports whether a job may start alongside the jobs that are running in this process, and if so counts it as
// running. risk says how strongly the job is suspected of crashing processes. A job that must run alone waits for the
// running jobs, but not for those that have already run for longer than patience.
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

// Withdraw stops counting the jobs that [Link.Admit] has counted as running in this process, but that the worker has
// not started. The jobs in keep stay counted.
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

// Enter adds one job to this process's count of running jobs. Use it for a job that the worker gets directly when the
// job is enqueued, without a claim. The job must not be suspected of crashing processes.
//
// ok is false if the job may not start, because another job must run alone in the process. Otherwise call done when the
// job's outcome is stored.
func (l *Link) Enter() (done func(), ok bool) {
	host := l.host.Load()
	return func() { host.finish(isolation.Ordinary) }, host.enter(isolation.Ordinary, 0)
}

// IsExclusive reports whether the process is reserved for a job that must run alone. No ordinary job may start then, so
// a claim need not search for one.
func (l *Link) IsExclusive() bool { return l != nil && l.host.Load().isExclusive() }
