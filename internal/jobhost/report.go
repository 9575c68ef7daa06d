package jobhost

import (
	"time"

	"github.com/countersign/countersign"
)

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
