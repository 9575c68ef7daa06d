package port

import (
	"context"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobwait"
)

// Details receive what the engine knows about a backlog beyond the result of ReadQueue, ReadBacklog or ListObservers.
// A nil *Details takes nothing. They are safe for concurrent use.
type Details struct {
	mu      sync.Mutex
	now     time.Time
	details map[Backlog]Detail
}

// A Detail is about one trigger, kind of effects or observer.
type Detail struct {
	Later     int                 // jobs or timers whose time has not come
	Next      time.Time           // when the first of them is due
	Since     time.Time           // of an observer: when its oldest event could first have been handled
	Oldest    countersign.Subject // the record that has waited longest
	HasRunner bool                // of an observer: a runner has a lease that has not ended
	IsCut     bool                // there is more than was counted

	Cursor uint64 // of an observer: the number of its next event

	Held, HeldLater int // of a trigger: its held jobs, and how many of them are among Later

	// ByWait has the waiting jobs of a trigger, by the reason of their wait.
	ByWait map[jobwait.Wait]int

	// These are about the unfinished jobs of a trigger whose last attempt has failed, without the held ones.
	Failing      int
	FailingSince time.Time           // the first failure of the one that has been failing longest
	FailingJob   countersign.Subject // that job
	FailingError string              // its last error

	// RateLimitedRetries are the retrying jobs of a trigger whose delay is over, and that wait for its rate limit or a named limit.
	RateLimitedRetries int

	// ByLimit has those of the rate-limited jobs and of RateLimitedRetries that wait for a named limit, by its name.
	ByLimit map[string]int

	// OtherLimit explains the age of jobs that ByLimit lacks: they have lost their worker, or the limit was full a moment ago.
	OtherLimit string

	// These say since when the oldest due job has waited that a named limit holds back, and the oldest one that none does.
	LimitedSince, UnlimitedSince time.Time
	// SharedLimitSince is LimitedSince without the jobs that wait only for their own key.
	SharedLimitSince time.Time

	// These are of a kind of effects.
	Pending      int       // the effects that are due and have no receipt, also those behind another one of their owner
	IsPendingCut bool      // there are more of them than were counted
	Retrying     int       // of Pending, those whose last attempt has failed
	RetryAt      time.Time // the first of their next attempts

	// These are of a trigger whose jobs are flows.
	Waits      map[string]int // a sample of those among Later that are not held, by what they wait for
	HoldReason string         // of the oldest held one
	Deadlocked []string       // the idempotency ids of those that wait for each other, the oldest first
	OldSteps   int            // of the oldest held or retrying ones, those whose next attempt has a key that may be forgotten
	Listed     ListedFlows
}

// ListedFlows are the flows of a trigger that have unread signals or a warning. One flow can have both, and be stuck as well.
type ListedFlows struct {
	Unread      int // those with unread signals that are not dismissed
	Overlooking int // of Unread, those that have not ended

	Warned      int
	Large, Idle []string // the idempotency ids of those with each warning, the oldest first

	NotStuck int  // how many different flows are neither held nor deadlocked
	IsCut    bool // there can be more
}

// A Backlog names a trigger or a kind of effects by Name alone, and an observer by all fields.
type Backlog struct {
	Name      string
	Namespace countersign.Namespace
	Sequence  string
}

// WithDetails returns the context for one request, and its details.
func WithDetails(ctx context.Context) (context.Context, *Details) {
	d := &Details{details: map[Backlog]Detail{}}
	return Mark(ctx, func(m *Marks) { m.Details = d }), d
}

// Set keeps the detail of a backlog.
func (d *Details) Set(key Backlog, detail Detail) {
	if d == nil {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.details[key] = detail
}

// Get returns what was set, and whether the store has set it.
func (d *Details) Get(key Backlog) (Detail, bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	detail, ok := d.details[key]
	return detail, ok
}

// Names returns the names of the backlogs, in no order.
func (d *Details) Names() (names []string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for key := range d.details {
		names = append(names, key.Name)
	}
	return names
}

// SetNow keeps the store's time.
func (d *Details) SetNow(now time.Time) {
	if d == nil {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.now = now
}

// Now returns the store's time, or zero if the store has not told it.
func (d *Details) Now() time.Time {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.now
}
