// Package jobhost has what a worker and the store of its process tell each other outside of requests: which jobs are
// running here, which of them were cancelled, which due jobs are left, and which jobs a pause of the worker would hold
// up.
//
// Each claim carries the worker's [Link]. Before the claim, the worker sets its [Slots] there. During the claim, the
// store connects to the link, and leaves a [Report] and functions that the worker can call later. A store that ignores
// the link loses only these services.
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

// A Link carries information between one run of a worker and its store, alongside the claims. A nil Link admits every
// job.
type Link struct {
	connected func(Cancellations)
	host      atomic.Pointer[Host]            // nil before the first claim
	observer  bool                            // the link only reports cancellations: see [NewObserver]
	start     func(func(ctx context.Context)) // starts a goroutine of the run; nil unless SetRun was called
	isStopped atomic.Bool                     // the worker claims no more

	mu       sync.Mutex
	admitted map[Job]isolation.Risk // the jobs that the current claim has admitted, and that have not started
	backlogs Backlogs               // finds the due jobs that the last claim has left; can be nil
	leases   Leases                 // finds the leases of the last claim's worker
	guards   []Guard                // let remote stores stop the handlers of the current claim
	report   *Report                // the store's report on the current claim, or nil
	slots    Slots                  // the worker's capacity during the current claim
	hurry    Listen                 // listens for jobs that must end the worker's pause; can be nil
}

// A Job identifies a job by its queue and its number.
type Job struct {
	Scope  countersign.Scope
	Number uint64
}

// NewLink returns the link for one run of a worker. connected is called once, at the start of the first claim, with the
// store's source of cancellations.
func NewLink(connected func(Cancellations)) *Link {
	return &Link{connected: connected, admitted: map[Job]isolation.Risk{}}
}

// NewObserver returns a link that only learns of cancellations. The host does not count its jobs.
func NewObserver(connected func(Cancellations)) *Link {
	return &Link{connected: connected, observer: true}
}

// Connect attaches the link to a store's host. The store calls it for each claim, and uses the returned link for that
// claim. The result is nil if l is nil or an observer, or if a wrapper has connected it to another store.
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

// Slots tell a store how many jobs the claiming worker can run. The zero value means that this is unknown.
type Slots struct {
	// Total is the worker's concurrency.
	Total int
	// Free returns how many jobs the worker could start now. The store may lease that many even beyond the claim's Max,
	// because slots become free while a claim waits. It is nil if a wrapper has seen the request, and may rely on its
	// Max.
	Free func() int
	// Intake lets the store lease jobs to the worker when they are enqueued, or is nil. Such jobs can fill the slots
	// that the claim has asked for.
	Intake Intake
}

// SetSlots tells the store the worker's capacity. The worker calls it before a claim.
func (l *Link) SetSlots(s Slots) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.slots = s
}

// Slots returns the worker's capacity during the current claim, or the zero value for a nil link.
func (l *Link) Slots() Slots {
	if l == nil {
		return Slots{}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.slots
}

// A Limit names something in a queue that a running job can keep from others: the slots of its kind, or its order key.
// Only one of Trigger and OrderKey is set, because a job shares its order key with its compensation, which has another
// kind.
type Limit struct {
	Scope    countersign.Scope
	Trigger  string
	OrderKey string
}

// NamedLimits is the [Limit] that stands for all named limits and their keys together. Any job with a named limit can
// free a slot in it.
var NamedLimits = Limit{}

// A Report is what the store has learnt during a claim, besides the leased jobs. A busy worker uses it to decide
// whether a pause would hold up other jobs.
type Report struct {
	// Leases is how many jobs the claim has leased. If the worker gets another number, a wrapper has added or kept
	// some.
	Leases int
	// Now is when the jobs were leased, by the store's clock.
	Now time.Time
	// HasMore says that another claim could get further jobs at once.
	HasMore bool
	// UntilToken is how long it takes until a rate limit lets a due job begin, or 0 if none waits for one.
	UntilToken time.Duration
	// Full has the limits that keep due jobs waiting: the kinds without a free slot, the order keys that such jobs
	// need, and NamedLimits if any named limit is full.
	Full map[Limit]bool
	// Fragile has the leased jobs for which a crash costs more than another run: they are in their last attempt, run
	// isolated from others, or compensate for a job.
	Fragile map[Job]bool
}

// SetReport leaves a report for the worker. The store calls it for each claim that has leased jobs.
func (l *Link) SetReport(r *Report) {
	if l == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.report = r
}

// TakeReport returns the report of the claim that has just returned, and forgets it. It is nil if the store has ignored
// the link.
func (l *Link) TakeReport() *Report {
	l.mu.Lock()
	defer l.mu.Unlock()
	r := l.report
	l.report = nil
	return r
}

// A Listen subscribes to a notification, and returns a channel that the next one closes. Call leave when you stop
// waiting.
type Listen func() (woken <-chan struct{}, leave func())

// OfferHurry gives the worker a way to learn that a job which others wait for has become due, so that it ends its
// pause. The store calls it for each claim.
func (l *Link) OfferHurry(listen Listen) {
	if l == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.hurry = listen
}

// ListenForHurry returns a channel that is closed when a job which others wait for becomes due. The channel is nil if
// the store has not called [Link.OfferHurry].
func (l *Link) ListenForHurry() (woken <-chan struct{}, leave func()) {
	l.mu.Lock()
	listen := l.hurry
	l.mu.Unlock()
	if listen == nil {
		return nil, func() {}
	}
	return listen()
}

// A Lease identifies a claim of a job that has not been settled. It may have expired.
type Lease struct {
	Scope  countersign.Scope // the job's queue
	ID     string
	Epoch  uint64
	Worker string
	Number uint64
}

// Leases finds the jobs that a store has leased to the worker of a claim, within that claim's scope.
type Leases struct {
	Worker string // the worker's name as the store has received it, which a wrapper may have changed
	Find   func(ctx context.Context) ([]Lease, error)
}

// OfferLeases gives the worker a way to find its leases if a claim's reply is lost. The store calls it for each claim,
// before it leases anything.
func (l *Link) OfferLeases(leases Leases) {
	if l == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.leases = leases
}

// Leases returns the value of the latest [Link.OfferLeases]. It is zero if the store has ignored the link.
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
	// before the next call.
	Find(ctx context.Context) ([]Job, time.Duration, error)
}

// cancelPoll is the minimum time between two polls for cancelled jobs, unless a notification comes. No poll is made for
// jobs that are younger than this, so short jobs cost no reads.
const cancelPoll = 250 * time.Millisecond

// findTimeout is the timeout of one poll for cancelled jobs.
const findTimeout = 5 * time.Second

// A Watcher stops the handlers of cancelled jobs.
type Watcher struct {
	Source Cancellations
	// Started gets a value when a handler begins while no other one runs.
	Started <-chan struct{}
	// HasHandlerOfAge reports whether a handler runs whose job was claimed at least so long ago.
	HasHandlerOfAge func(age time.Duration) bool
	// Stop is called with the cancelled jobs that each poll has found.
	Stop func(cancelled []Job)
}

// Listen subscribes to notifications of cancelled jobs, and returns the watcher's loop. The caller must run watch,
// which returns when ctx has ended.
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
				pause = max(pause, w.stopCancelled(ctx))
			}
			poll = nil
			if w.HasHandlerOfAge(0) {
				poll = timer.After(pause)
			}
		}
	}
}

// stopCancelled polls once for cancelled jobs, and stops their handlers. It returns the pause until the next poll.
func (w Watcher) stopCancelled(ctx context.Context) time.Duration {
	ctx, cancel := context.WithTimeout(ctx, findTimeout)
	defer cancel()
	cancelled, pause, err := w.Source.Find(ctx)
	if err != nil {
		return time.Second // claims and renewals report the errors of the database
	}
	w.Stop(cancelled)
	return pause
}
