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
	"github.com/countersign/countersign/internal/timer"
)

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

// A Job identifies an occurrence.
type Job struct {
	Scope  countersign.Scope
	Number uint64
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

// Slots say how many jobs a worker can run. The zero value says nothing.
type Slots struct {
	// Total is the worker's concurrency.
	Total int
	// Free returns how many jobs the worker could start now. The store may return so many, because slots become free
	// while a claim waits. It is nil if a wrapper has seen the request, and may rely on its Max.
	Free func() int
	// Intake is nil unless the worker takes jobs as they are recorded. They can fill the slots that the claim has asked
	// for.
	Intake Intake
}

// SetSlots is called by a worker before a claim.
func (l *Link) SetSlots(s Slots) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.slots = s
}

// Slots returns those of the current claim.
func (l *Link) Slots() Slots {
	if l == nil {
		return Slots{}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.slots
}

// A Limit is something in a queue that a running job can keep from others: the places of its trigger, or its order key. Only one of
// these two fields is set, because a job shares its order key with its compensation, which has another trigger.
type Limit struct {
	Scope    countersign.Scope
	Trigger  string
	OrderKey string
}

// NamedLimits stands for all named limits and their keys. Any job that has one can free a place there.
var NamedLimits = Limit{}

// A Report is what a claim that has leased jobs knows besides them. It tells a busy worker whom a pause would hold up.
type Report struct {
	// Leases is how many jobs the claim has leased. If the worker gets another number, a wrapper has added or kept some.
	Leases int
	// Now is the store's time of the leases.
	Now time.Time
	// HasMore says that another claim could get further jobs at once.
	HasMore bool
	// UntilToken is how long it takes until a rate limit lets a due job begin, or 0 if none waits for one.
	UntilToken time.Duration
	// Full has the triggers that were found without room, the order keys for which due jobs wait, and NamedLimits if one of them is full.
	Full map[Limit]bool
	// Fragile has the leased jobs for which a crash costs more than another run: they are in their last attempt, run apart from
	// others, or compensate for a job.
	Fragile map[Job]bool
}

// SetReport is called by a store for each claim that has leased jobs.
func (l *Link) SetReport(r *Report) {
	if l == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.report = r
}

// TakeReport returns the report of the claim that has just returned, and forgets it. It is nil if the store has ignored the link.
func (l *Link) TakeReport() *Report {
	l.mu.Lock()
	defer l.mu.Unlock()
	r := l.report
	l.report = nil
	return r
}

// A Listen returns a channel that the next notice closes. Call leave when you stop waiting.
type Listen func() (woken <-chan struct{}, leave func())

// OfferHurry is called by a store for each claim. The notice says that a job has become due on which others wait.
func (l *Link) OfferHurry(listen Listen) {
	if l == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.hurry = listen
}

// ListenForHurry is the [Listen] that the store has offered. Without one, the channel is nil.
func (l *Link) ListenForHurry() (woken <-chan struct{}, leave func()) {
	l.mu.Lock()
	listen := l.hurry
	l.mu.Unlock()
	if listen == nil {
		return nil, func() {}
	}
	return listen()
}

// A Lease is one claim of a job that was not settled. Its time may be over.
type Lease struct {
	Scope  countersign.Scope // the job's queue
	ID     string
	Epoch  uint64
	Worker string
	Number uint64
}

// Leases reads what a store has leased to the worker of a claim, in the scope of that claim.
type Leases struct {
	Worker string // as the store has got the name
	Find   func(ctx context.Context) ([]Lease, error)
}

// OfferLeases is called by a store for each claim, before that can lease anything.
func (l *Link) OfferLeases(leases Leases) {
	if l == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.leases = leases
}

// Leases returns what the store has offered last. It is zero if the store has ignored the link.
func (l *Link) Leases() Leases {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.leases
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

// cancelPoll is how often a worker looks for cancelled jobs without a notice, at most. It does not
// look for jobs that are younger, so short jobs cost no reads.
const cancelPoll = 250 * time.Millisecond

// findTimeout is how long the database has for one look.
const findTimeout = 5 * time.Second

// A Watcher stops the handlers of cancelled jobs.
type Watcher struct {
	Source Cancellations
	// Started gets a value when a handler begins while no other one runs.
	Started <-chan struct{}
	// HasHandlerOfAge reports whether a handler runs whose job was claimed at least so long ago.
	HasHandlerOfAge func(age time.Duration) bool
	// Stop gets the result of each look.
	Stop func(cancelled []Job)
}

// Listen begins to listen for notices. The caller must run watch, which returns when ctx has ended.
func (w Watcher) Listen(ctx context.Context) (watch func()) {
	woken, leave := w.Source.Listen()
	return func() {
		defer func() { leave() }()
		var poll <-chan struct{} // nil while no handler runs
		for {
			started := w.Started
			if poll != nil {
				started = nil
			}
			age := cancelPoll
			select {
			case <-ctx.Done():
				return
			case <-started:
			case <-poll:
			case <-woken:
				leave()
				woken, leave = w.Source.Listen()
				age = 0
			}
			pause := cancelPoll
			if w.HasHandlerOfAge(age) {
				pause = max(pause, w.look(ctx))
			}
			poll = nil
			if w.HasHandlerOfAge(0) {
				poll = timer.After(pause)
			}
		}
	}
}

// look looks for cancelled jobs once, and returns when to look again.
func (w Watcher) look(ctx context.Context) time.Duration {
	ctx, cancel := context.WithTimeout(ctx, findTimeout)
	defer cancel()
	cancelled, pause, err := w.Source.Find(ctx)
	if err != nil {
		return time.Second // claims and renewals report the errors of the database
	}
	w.Stop(cancelled)
	return pause
}
