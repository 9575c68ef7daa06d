package jobhost

import (
	"context"
	"time"

	"github.com/countersign/countersign"
)

// A Backlog is the due jobs of one trigger in one queue.
type Backlog struct {
	Scope   countersign.Scope
	Trigger string
	Jobs    int

	// NextAt is when the rate limit lets the next job begin, and Wait how long that takes, both by the store's clock. They are zero
	// if the trigger is paused or has no rate limit.
	NextAt time.Time
	Wait   time.Duration

	Gaps Gaps // zero if the store is in another process
}

// Gaps are the average times between two jobs that the stored rate limits of a backlog allow. Those are the rate of
// its kind, and the rates of its named limits and of their keys that have no room.
type Gaps struct {
	Longest      time.Duration // of all rates
	WithoutBurst time.Duration // the longest of the rates that let only one job begin at a time
	SharedLimit  string        // the named limit that WithoutBurst comes from, unless that counts each key apart
}

// Backlogs tells a worker which due jobs its claims have left.
type Backlogs interface {
	// Find returns the backlogs that are not empty.
	Find(ctx context.Context) ([]Backlog, error)
}

// OfferBacklogs is called by a store for each claim.
func (l *Link) OfferBacklogs(b Backlogs) {
	if l == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.backlogs = b
}

// FindBacklogs returns the backlogs in the scope and among the triggers of the last claim. There are none if the store has
// ignored the link.
func (l *Link) FindBacklogs(ctx context.Context) ([]Backlog, error) {
	l.mu.Lock()
	b := l.backlogs
	l.mu.Unlock()
	if b == nil {
		return nil, nil
	}
	return b.Find(ctx)
}

// A JobFinder is [Backlogs] that can also look at some triggers alone.
type JobFinder interface {
	// HasJobs reports whether one of the triggers has a due job, and room for it. It leases nothing.
	HasJobs(ctx context.Context, triggers []string) (bool, error)
}

// MayHaveJobs is [JobFinder.HasJobs] in the scope of the last claim. It is true if the store can't tell.
func (l *Link) MayHaveJobs(ctx context.Context, triggers []string) (bool, error) {
	l.mu.Lock()
	finder, canTell := l.backlogs.(JobFinder)
	l.mu.Unlock()
	if !canTell {
		return true, nil
	}
	return finder.HasJobs(ctx, triggers)
}
