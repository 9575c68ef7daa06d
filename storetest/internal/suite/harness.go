package suite

import (
	"context"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
)

// Harness and the types that it uses mirror those of package storetest, which explains them and converts its own to
// these.

// Backend is an open handle of the store under test.
type Backend interface {
	Close() error
}

// OpenOptions are the options with which a case opens a handle.
type OpenOptions struct {
	Clock     countersign.Clock
	Dial      func(ctx context.Context, network, address string) (net.Conn, error)
	Faults    driver.Faults
	Telemetry countersign.Telemetry
	Keys      countersign.KeyStore
}

// An Opener opens another handle on a database. Each call stands for another process.
type Opener func(ctx context.Context, o OpenOptions) (Backend, error)

// An Ending makes the server roll back an open transaction, and returns when it has.
type Ending func(ctx context.Context, b Backend, tx store.Backend) error

// A Harness tells the suite how to open and control the store under test.
type Harness struct {
	New       func(t T) Opener
	WriteRow  func(ctx context.Context, b Backend, tx store.Backend, id string) error
	CountRows func(ctx context.Context, b Backend, id string) (int, error)
	Endings   map[string]Ending
	Plant     func(ctx context.Context, b Backend, img durable.Image) error
	Kill      func(ctx context.Context, b Backend) error
	Wire      bool
	Faults    bool
	Parallel  bool
	Rounds    int
	Lacks     []rules.Feature
	Supports  []rules.Feature

	// Omitted, if set, adds a need to the summary of the run, and reports whether it is new there: see [Harness.Omit].
	Omitted func(Need) bool
}

// HasRows reports whether the harness has any hook for the user's rows. If it lacks another one,
// the cases fail and say so.
func (h Harness) HasRows() bool {
	return h.WriteRow != nil || h.CountRows != nil || len(h.Endings) > 0
}

// T has the methods of [*testing.T] that cases use. [Case.Try] implements it with a
// recorder, so that a case can run against a broken store without failing the test
// around it.
//
// Fatalf and FailNow end the case. Call them only from the goroutine that runs it.
type T interface {
	Helper()
	Name() string
	Logf(format string, args ...any)
	Errorf(format string, args ...any)
	Fatalf(format string, args ...any)
	FailNow()
	Failed() bool
	TempDir() string
	Cleanup(func())
	Context() context.Context
}

var _ T = (*testing.T)(nil)

// Omit notes that a case leaves out a part of what it tests, because a need is not met.
func (h Harness) Omit(t T, need Need) {
	t.Helper()
	if h.Omitted == nil || h.Omitted(need) {
		t.Logf("not tested in full; %s", DescribeMissing([]Need{need}))
	}
}

// LimitRounds returns how often a case repeats what it leaves to chance. usual is the case's own count.
func (h Harness) LimitRounds(usual int) int {
	if h.Rounds > 0 {
		return min(usual, h.Rounds)
	}
	return usual
}

// Clock is the clock of a case. It moves only if the case moves it.
type Clock struct {
	mu  sync.Mutex
	now time.Time
}

// NewClock returns a clock at the time that [Clock.Reset] sets.
func NewClock() *Clock {
	c := &Clock{}
	c.Reset()
	return c
}

// Reset sets a time with a fraction of a microsecond, which the store must truncate. The first fence
// of an observer is the time in microseconds, so here it is 1.
func (c *Clock) Reset() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.now = time.Unix(0, 1_567).UTC()
}

// Now implements [countersign.Clock].
func (c *Clock) Now() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.now
}

// Pass moves the clock.
func (c *Clock) Pass(d time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.now = c.now.Add(d)
}

// CommitFaults are the faults of a handle. They can be asked from any goroutine.
type CommitFaults struct {
	sync.Mutex
	refused, lost error // of each commit
	dead          error // of each call
	commits       int   // since they were set
}

// Set replaces the faults, and counts the commits anew.
func (f *CommitFaults) Set(refused, lost, dead error) {
	f.Lock()
	defer f.Unlock()
	f.refused, f.lost, f.dead, f.commits = refused, lost, dead, 0
}

// Ask is the value for [OpenOptions.Faults].
func (f *CommitFaults) Ask(commits bool) (refused, lost error) {
	f.Lock()
	defer f.Unlock()
	if f.dead != nil || !commits {
		return f.dead, nil
	}
	f.commits++
	return f.refused, f.lost
}

// Asked returns the number of commits since the faults were set.
func (f *CommitFaults) Asked() int {
	f.Lock()
	defer f.Unlock()
	return f.commits
}
