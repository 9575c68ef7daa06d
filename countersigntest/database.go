package countersigntest

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign"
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
