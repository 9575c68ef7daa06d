// Package jobhost has what a worker and the store of its process tell each other outside of
// requests: which jobs are running here, which of them were cancelled, which due jobs are left, and whom a pause would hold up.
//
// Each claim of the worker has its [Link]. A store that ignores the link loses only these services.
package jobhost

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/isolation"
)

// A Job identifies an occurrence.
type Job struct {
	Scope  countersign.Scope
	Number uint64
}

// Cancellations tells a worker which of its jobs were cancelled.
type Cancellations interface {
	// Listen returns a channel that is closed when a running job may have been cancelled. It does
	// not use the database. Call leave when you stop waiting.
	Listen() (woken <-chan struct{}, leave func())
	// Find returns the cancelled jobs that the worker has not given back, and how long to wait
	// before looking again.
	Find(ctx context.Context) ([]Job, time.Duration, error)
}

// A Link connects one run of a worker with its store. A nil Link admits every job.
type Link struct {
	connected func(Cancellations)
	host      atomic.Pointer[Host] // nil before the first claim
	observer  bool
	start     func(func(ctx context.Context)) // nil unless the link is that of a run
	isStopped atomic.Bool                     // the worker claims no more

	mu       sync.Mutex
	admitted map[Job]isolation.Risk // by the current claim, and not started yet
	backlogs Backlogs               // of the last claim, or nil
	leases   Leases                 // of the last claim
	guards   []Guard                // of the current claim
	report   *Report                // of the current claim, or nil
	slots    Slots                  // of the current claim
	hurry    Listen                 // of the last claim, or nil
}

// NewLink returns a link. connected is called once, at the beginning of the first claim.
func NewLink(connected func(Cancellations)) *Link {
	return &Link{connected: connected, admitted: map[Job]isolation.Risk{}}
}

// NewObserver returns a link that only learns of cancellations. The host does not count its jobs.
func NewObserver(connected func(Cancellations)) *Link {
	return &Link{connected: connected, observer: true}
}

// Connect is called by a store for each claim, and returns the link to use for it. That is nil if l is nil
// or an observer, or if a wrapper has connected it to another store.
func (l *Link) Connect(host *Host, cancellations Cancellations) *Link {
	if l == nil {
		return nil
	}
	if l.host.CompareAndSwap(nil, host) {
		l.connected(cancellations)
	}
	if l.observer || l.host.Load() != host {
		return nil
	}
	return l
}

// Admit reserves a place for a job, unless it may not run beside the others now. A job that must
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

// Withdraw frees the places of admitted jobs that were not started, except for those to keep.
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

// Start takes over the place of a claimed job. Call done when its outcome is stored.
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
