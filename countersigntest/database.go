package countersigntest

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/memory"
)

// A Database is for one test. It has a clock that only the test moves, and is itself a [countersign.Clock] for
// your own code. It begins at the current time. S is the type of the store, such as *sqlite.Store. Make it with
// [Memory], with New of a package for your database, or with [New].
type Database[S Store] struct {
	t    testing.TB
	open func(context.Context, Options) (S, error)

	tracker *tracker // nil outside of [CrashFlows]

	mu     sync.Mutex
	now    time.Time
	faults []Fault // of the next commits
	kills  int     // how often the process was killed
}

// A Store is a backend of any type.
type Store interface{ Close() error }

// Options are what a store must be opened with. Copy them to the fields of its own Options.
type Options struct {
	Clock  countersign.Clock
	Faults driver.Faults
}

// New returns a database that is opened by a function of yours, for example on your own connection pool. The
// function is called by each [Database.Open], and must lead to the same data each time.
func New[S Store](t testing.TB, open func(ctx context.Context, o Options) (S, error)) *Database[S] {
	t.Helper()
	if open == nil {
		t.Fatalf("countersigntest: the function that opens the store is nil")
	}
	d := &Database[S]{t: t, open: open, now: time.Now().UTC().Truncate(time.Microsecond)}
	if run, isInScenario := t.(*crashRun); isInScenario {
		d.tracker = run.tracker
		run.addClock(d)
	}
	t.Cleanup(d.checkFaults)
	return d
}

// Memory returns an empty database in memory. It has no rows of your own.
func Memory(t testing.TB) *Database[*memory.Store] {
	t.Helper()
	medium := memory.NewMedium()
	return New(t, func(_ context.Context, o Options) (*memory.Store, error) {
		return memory.OpenWith(medium, &memory.Options{Clock: o.Clock, Faults: o.Faults}), nil
	})
}

// Open opens the database, as another process would. The store is closed when the test ends.
func (d *Database[S]) Open() S {
	d.t.Helper()
	d.mu.Lock()
	process := d.kills
	d.mu.Unlock()
	s, err := d.open(d.t.Context(), Options{Clock: d, Faults: func(commits bool) (refused, lost error) { return d.fault(process, commits) }})
	if err != nil {
		d.t.Fatalf("countersigntest: open the store: %v", err)
	}
	d.t.Cleanup(func() {
		if err := s.Close(); err != nil {
			d.t.Errorf("countersigntest: close the store: %v", err)
		}
	})
	return s
}

// Now returns the time of the clock.
func (d *Database[S]) Now() time.Time {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.now
}

// Set sets the clock.
func (d *Database[S]) Set(now time.Time) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.now = now
}

// Advance moves the clock. Delayed jobs and retries become due, and sleeps and leases end.
func (d *Database[S]) Advance(by time.Duration) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.now = d.now.Add(by)
}

// A Fault is what happens to a commit.
type Fault int

const (
	NoFault      Fault = iota // the commit succeeds: use it to choose a later one
	Unavailable               // nothing is written, and the caller can retry: [countersign.ErrRetryable]
	LostReply                 // it is committed, and the caller can't know: [countersign.ErrUnknownOutcome]
	KilledBefore              // the process is killed, and nothing is written: see [Database.Kill]
	KilledAfter               // it is committed, and then the process is killed
)

var (
	errUnavailable = &store.UnavailableError{Reason: "the test has made the commit fail"}
	errLost        = errors.New("countersigntest: the test has lost the reply")
	errKilled      = fmt.Errorf("countersigntest: the test has killed the process: %w", countersign.ErrClosed)
)

// FailCommits sets what happens to the next commits, in this order. Only transactions that write count, and
// those of InTx. A worker commits twice for each job: when it claims the job, and when it stores the outcome. Each
// step adds one, and a call two. A Continue adds one if it deletes an earlier round. If the test makes too few commits, it fails.
func (d *Database[S]) FailCommits(faults ...Fault) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.faults = append(d.faults, faults...)
}

// Kill acts as if the process had been killed. The stores that are open write nothing any more, and each call gets
// [countersign.ErrClosed]. To go on as the next process, call [Database.Open] again. Leases of the killed process
// stay until the clock has passed their end. You can call Kill anywhere, also in a handler.
func (d *Database[S]) Kill() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.kills++
}

// fault is what a store asks that was opened after so many kills.
func (d *Database[S]) fault(process int, commits bool) (refused, lost error) {
	if d.tracker != nil {
		if err := d.tracker.refusal(commits); err != nil {
			return err, nil
		}
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if process != d.kills {
		return errKilled, nil
	}
	if !commits || len(d.faults) == 0 {
		return nil, nil
	}
	next := d.faults[0]
	d.faults = d.faults[1:]
	switch next {
	case Unavailable:
		return errUnavailable, nil
	case LostReply:
		return nil, errLost
	case KilledBefore:
		d.kills++
		return errKilled, nil
	case KilledAfter:
		d.kills++
		return nil, errKilled
	}
	return nil, nil
}

// checkFaults fails a test whose faults have not happened: it has not tested what it says.
func (d *Database[S]) checkFaults() {
	d.mu.Lock()
	defer d.mu.Unlock()
	if slices.ContainsFunc(d.faults, func(f Fault) bool { return f != NoFault }) && !d.t.Failed() {
		d.t.Errorf("countersigntest: the test made too few commits: %d faults of FailCommits are left", len(d.faults))
	}
}
