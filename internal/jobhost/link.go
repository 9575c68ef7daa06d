// Package jobhost has what a worker and the store in the same process tell each other besides requests and replies:
// which jobs are running in the process, which of them were cancelled, which due jobs are still unclaimed, and which
// jobs would be delayed if the worker paused between two claims.
//
// Each claim carries the worker's [Link]. Before the claim, the worker stores its capacity ([Slots]) in the link.
// During the claim, the store connects to the link, and leaves there a [Report] on the claim and callbacks that the
// worker can call later. A store that ignores the link loses only these features.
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

// A Link is a side channel between a running worker and its store. The worker passes it with each claim, and both sides
// use it to exchange what requests and replies don't carry, such as free capacity and cancellations. On a nil Link,
// [Link.Admit] lets every job start.
type Link struct {
	connected func(Cancellations)
	host      atomic.Pointer[Host] // counts the jobs running in this process; nil before the first claim
	// observer says that the link is used only to learn of cancelled jobs. Jobs that are claimed with it don't count as
	// running in this process.
	observer bool
	// start runs a function in a new goroutine, which the worker waits for when it shuts down. start is nil until
	// [Link.SetRun] is called.
	start     func(func(ctx context.Context))
	isStopped atomic.Bool // the worker has stopped claiming jobs

	mu sync.Mutex
	// admitted has the jobs that the current claim has allowed to start, but that the worker has not started yet. They
	// already count as running in this process. Each value says how strongly the job is suspected of crashing
	// processes.
	admitted map[Job]isolation.Risk
	backlogs Backlogs // finds the due jobs that the last claim has left unclaimed; can be nil
	leases   Leases   // finds the worker's leases if the reply to a claim is lost
	// guards let a remote store (one in another process) stop running job handlers. They are callbacks that the store
	// registers during a claim. The worker passes each job's handler to them before it starts the job.
	guards []Guard
	report *Report // the store's hints on when to claim next, from the current claim, or nil
	slots  Slots   // the worker's capacity during the current claim
	// hurry subscribes to the notification that tells a pausing worker to claim at once. The store sends it when an
	// urgent job becomes due, such as one whose result a caller is waiting for. hurry can be nil.
	hurry Listen
}

// A Job identifies a job by its queue (Scope) and its sequence number in that queue (Number), which grows in the order
// of enqueuing.
type Job struct {
	Scope  countersign.Scope
	Number uint64
}

// NewLink returns the side channel between a worker and its store, for use until that worker stops. connected is called
// once, at the start of the first claim, with the store's source of job cancellations.
func NewLink(connected func(Cancellations)) *Link {
	return &Link{connected: connected, admitted: map[Job]isolation.Risk{}}
}

// NewObserver returns a [Link] (a side channel to the store) that only reports cancelled jobs. Unlike an ordinary link,
// it does not add the claimed jobs to this process's count of running jobs.
func NewObserver(connected func(Cancellations)) *Link {
	return &Link{connected: connected, observer: true}
}

// Connect attaches a worker's link to host, the store's counter of the jobs running in this process. The store calls
// Connect for each claim, and counts the claimed jobs through the returned link.
//
// Connect normally returns l. It returns nil, so that no jobs are counted, in these cases:
//
//   - l is nil.
//   - l comes from [NewObserver], and so only reports cancelled jobs.
//   - l is already attached to another store, which a user's store wrapper can cause.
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
	// Total is the maximum number of jobs that the worker runs at once.
	Total int
	// Free returns how many more jobs the worker could start now. Jobs can finish while a claim waits, so this number
	// can exceed Max, the limit in the claim request. The store may then lease more than Max jobs.
	//
	// Free is nil if a user's store wrapper has forwarded the request, because the wrapper may rely on Max.
	Free func() int
	// Intake is the worker's interface for getting newly enqueued jobs directly, without a claim. These jobs fill the
	// worker's free slots, so a waiting claim uses Intake to ask how many jobs it may still lease. Intake can be nil.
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

// A Limit identifies a concurrency limit that can keep due jobs waiting. Either Trigger or OrderKey is set. Trigger
// names a job kind that has a maximum concurrency. OrderKey names a group of jobs that run one at a time.
//
// An order key has no Trigger, because its jobs can be of different kinds, such as a failed job and the job that
// compensates for it.
type Limit struct {
	Scope    countersign.Scope
	Trigger  string
	OrderKey string
}

// NamedLimits is a single [Limit] value that stands for every named limit. A named limit is a concurrency or rate limit
// that several job kinds can share. The worker does not track each one separately. When a job under any named limit
// ends, the worker assumes that all named limits may have room again.
var NamedLimits = Limit{}

// A Report is what the store has learnt about the queue during a claim, besides the leased jobs. A busy worker, which
// pauses between claims to batch its writes, uses the report to decide whether a pause would delay other jobs.
type Report struct {
	// Leases is how many jobs the claim has leased. If the worker receives a different number of jobs, a user's store
	// wrapper has added or withheld some.
	Leases int
	// Now is when the jobs were leased, by the store's clock.
	Now time.Time
	// HasMore says that another claim could get further jobs at once.
	HasMore bool
	// UntilToken is the time until a rate limit lets the next due job start, or 0 if no job waits for a rate limit.
	UntilToken time.Duration
	// Full is the set of limits that are used up and keep due jobs waiting. An entry is a job kind at its concurrency
	// limit, or an order key, whose jobs run one at a time. The entry [NamedLimits] stands for any limit that several
	// kinds share.
	Full map[Limit]bool
	// Fragile is the set of leased jobs whose completion the worker must write at once, without batching. If a crash
	// lost that write, the harm would be greater than an ordinary retry. The set has:
	//
	//   - jobs in their last attempt,
	//   - jobs that run isolated because they are suspected of crashing a process, and
	//   - jobs that compensate for a failed job.
	Fragile map[Job]bool
}

// SetReport saves what a claim has learnt about the queue, such as whether more jobs are due, so that the worker can
// decide when to claim next. The store calls it for each claim that has leased jobs.
func (l *Link) SetReport(r *Report) {
	if l == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.report = r
}

// TakeReport returns what the store has learnt about the queue during the claim that has just returned, such as whether
// more jobs are due, and removes that report from the link. The result is nil if the store has not called
// [Link.SetReport].
func (l *Link) TakeReport() *Report {
	l.mu.Lock()
	defer l.mu.Unlock()
	r := l.report
	l.report = nil
	return r
}

// A Listen is a function that subscribes to a notification. It returns a channel that is closed when the next
// notification arrives. Call leave to unsubscribe when you stop waiting.
type Listen func() (woken <-chan struct{}, leave func())

// OfferHurry gives the worker a way to learn that an urgent job is due, such as one whose result a caller is waiting
// for. listen subscribes to these notifications. On a notification, the worker stops pausing and claims at once. The
// store calls OfferHurry for each claim.
func (l *Link) OfferHurry(listen Listen) {
	if l == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.hurry = listen
}

// ListenForHurry returns a channel that is closed when the worker should stop pausing and claim at once. That happens
// when an urgent job becomes due, such as one whose result a caller is waiting for. Call leave to unsubscribe. The
// channel is nil if the store has not called [Link.OfferHurry].
func (l *Link) ListenForHurry() (woken <-chan struct{}, leave func()) {
	l.mu.Lock()
	listen := l.hurry
	l.mu.Unlock()
	if listen == nil {
		return nil, func() {}
	}
	return listen()
}

// A Lease identifies one worker's lease on a job whose outcome has not been stored yet. The lease may have expired.
type Lease struct {
	Scope  countersign.Scope // the job's queue
	ID     string
	Epoch  uint64
	Worker string
	Number uint64
}

// Leases lets a worker look up which jobs are leased to it, for example after the reply to a claim was lost. The lookup
// covers the same queues as that claim.
type Leases struct {
	Worker string // the worker's name as the store has received it; a store wrapper may have changed it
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

// Leases returns a way for the worker to ask the store which jobs are leased to it. The worker needs this when the
// reply to a claim was lost. The result is the zero value until the store has called [Link.OfferLeases].
func (l *Link) Leases() Leases {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.leases
}

// Cancellations tells a worker which of its jobs were cancelled.
type Cancellations interface {
	// Listen returns a channel that is closed when a running job may have been cancelled. Listen does not query the
	// database. Call leave to unsubscribe when you stop waiting.
	Listen() (woken <-chan struct{}, leave func())
	// Find returns the jobs that were cancelled while leased to the worker, and that the worker has not released yet.
	// It also returns how long to wait before the next call.
	Find(ctx context.Context) ([]Job, time.Duration, error)
}

// cancelPoll is the minimum time between two polls for cancelled jobs, unless a notification of a cancellation arrives.
// No poll is made while all running jobs were claimed less than this long ago, so short jobs cost no queries.
const cancelPoll = 250 * time.Millisecond

// findTimeout is the timeout of one poll for cancelled jobs.
const findTimeout = 5 * time.Second

// A Watcher polls the store for jobs that were cancelled while running, and stops their handlers.
type Watcher struct {
	Source Cancellations
	// Started receives a value when a job handler starts while no other handler is running, so that the watcher resumes
	// polling.
	Started <-chan struct{}
	// HasHandlerOfAge reports whether any running handler works on a job that was claimed at least age ago.
	HasHandlerOfAge func(age time.Duration) bool
	// Stop stops the handlers of the given jobs. It is called with the cancelled jobs that each poll has found.
	Stop func(cancelled []Job)
}

// Listen subscribes to notifications of cancelled jobs, and returns the watcher's loop. The caller must run watch,
// which returns when ctx has ended.
func (w Watcher) Listen(ctx context.Context) (watch func()) {
	woken, leave := w.Source.Listen()
	return func() {
		defer func() { leave() }()
		var poll <-chan struct{} // fires when the next poll for cancelled jobs is due; nil while no handler runs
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
		// Poll again in a second. The error is dropped, because claims and lease renewals already report database
		// errors.
		return time.Second
	}
	w.Stop(cancelled)
	return pause
}
