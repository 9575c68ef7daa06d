package suite

import (
	"context"
	"fmt"
	"runtime"
	"runtime/pprof"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign/internal/timer"
)

// Guard runs a case so that a broken backend fails it, and the process lives on for the later cases. likelyCause, unless it is
// empty, is added to the first failure.
//
// The case runs in a goroutine of its own, which guard abandons if it must:
//
//   - A panic is a failure. That includes those of cleanups, and of the goroutines that defer [FailOnPanic].
//   - Fatalf stops the case from any goroutine. It cancels the context, and drops later errors, which would only be consequences.
//     The case then has a moment to return, because it may be waiting for the goroutine that has ended.
//   - A case hangs if nobody uses its context for some minutes. Each request does, so a slow store is not taken for one that hangs.
//   - After the last cleanup, the T of the case is silent. Package testing would panic.
//
// Like Fatalf, guard does not return if the case has not returned.
func Guard(t T, likelyCause string, run func(t T)) {
	t.Helper()
	if g, isGuarded := t.(*GuardedT); isGuarded {
		g.Suspect(likelyCause)
		run(g)
		return
	}
	g := newGuardedT(t)
	g.Suspect(likelyCause)
	t.Cleanup(g.end)
	switch {
	case g.watch(func() { run(g) }), g.isLeft.Load():
	case t.Failed():
		t.FailNow()
	default:
		runtime.Goexit() // the harness has skipped the test
	}
}

// FailOnPanic turns a panic into the failure of a case. Defer it in each goroutine that a case starts. If a deferred call tells the
// case that the goroutine has ended, defer FailOnPanic after that call, so that it runs first.
func FailOnPanic(t T) {
	if value := recover(); value != nil {
		t.Fatalf("%s", describePanic(value))
	}
}

// Unguarded returns the T that guard was given. The code of a harness gets that one, since it may assert a [*testing.T].
func Unguarded(t T) T {
	if g, isGuarded := t.(*GuardedT); isGuarded {
		return g.T
	}
	return t
}

// CauseLabel begins the sentence of a failure that names its likely cause.
const CauseLabel = "Likely cause: "

// A GuardedT is the T of a case that runs under [Guard]. It is safe for concurrent use.
type GuardedT struct {
	T
	ctx     *watchedContext
	cancel  context.CancelFunc
	label   string        // of the case's goroutines in a profile
	stopped chan struct{} // closed by the first FailNow
	isLeft  atomic.Bool

	// mu is held during each call that reports to T, so that none can overlap the end of the test.
	mu          sync.Mutex
	likelyCause string // until a failure has named it
	section     string // of the contract; likewise
	isStopped   bool
	hasEnded    bool
}

func newGuardedT(t T) *GuardedT {
	g := &GuardedT{T: t, stopped: make(chan struct{})}
	g.label = fmt.Sprintf("storetest case %p", g)
	ctx, cancel := context.WithCancel(pprof.WithLabels(t.Context(), pprof.Labels(g.label, t.Name())))
	g.ctx = &watchedContext{Context: ctx}
	g.cancel = cancel
	return g
}

// Context returns a context whose use counts as progress.
func (g *GuardedT) Context() context.Context {
	g.ctx.noteUse()
	return g.ctx
}

// Logf logs unless the case has ended.
func (g *GuardedT) Logf(format string, args ...any) {
	g.Helper()
	line := fmt.Sprintf(format, args...)
	g.mu.Lock()
	defer g.mu.Unlock()
	if !g.hasEnded {
		g.T.Logf("%s", line)
	}
}

// Errorf reports a failure unless the case has stopped. The first one gets the section of the contract, and the likely cause.
func (g *GuardedT) Errorf(format string, args ...any) {
	g.Helper()
	failure := fmt.Sprintf(format, args...)
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.isStopped || g.hasEnded {
		return
	}
	if g.section != "" && !strings.Contains(failure, ContractLabel) {
		failure += citeSection(g.section)
	}
	g.section = ""
	if g.likelyCause != "" && !strings.Contains(failure, CauseLabel) {
		failure += "\n" + CauseLabel + g.likelyCause
	}
	g.likelyCause = ""
	g.T.Errorf("%s", failure)
}

// Fatalf is Errorf and FailNow.
func (g *GuardedT) Fatalf(format string, args ...any) {
	g.Helper()
	g.Errorf(format, args...)
	g.FailNow()
}

// FailNow stops the case, and ends the goroutine that calls it.
func (g *GuardedT) FailNow() {
	g.Helper()
	if !g.Failed() {
		g.Errorf("failed")
	}
	g.stop()
	runtime.Goexit()
}

// Cleanup adds a cleanup, which is guarded like the case.
func (g *GuardedT) Cleanup(f func()) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if !g.hasEnded {
		g.T.Cleanup(func() { g.watch(f) })
	}
}

// leave ends the case as if it had returned. Call it only from the goroutine that runs the case.
func (g *GuardedT) leave() {
	g.isLeft.Store(true)
	runtime.Goexit()
}

// Suspect sets the likely cause of the next failure.
func (g *GuardedT) Suspect(likelyCause string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.likelyCause = likelyCause
}

// Cite sets the section of the contract for the next failure, unless that names one itself.
func (g *GuardedT) Cite(section string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.section = section
}

func (g *GuardedT) stop() {
	g.mu.Lock()
	defer g.mu.Unlock()
	if !g.isStopped {
		g.isStopped = true
		close(g.stopped)
		g.cancel()
	}
}

func (g *GuardedT) end() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.hasEnded = true
	g.cancel()
}

// watch calls f in another goroutine, and reports whether it has returned.
func (g *GuardedT) watch(f func()) (hasReturned bool) {
	// The limit is counted in checks, so that a pause of the whole machine uses up only one of them.
	const checks = 10
	limit := HangLimit(g.T)
	ended := make(chan bool, 1)
	go func() {
		hasReturned := false
		defer func() { ended <- hasReturned }()
		defer FailOnPanic(g)
		pprof.SetGoroutineLabels(g.ctx)
		f()
		hasReturned = true
	}()
	for idle := 0; idle < checks; {
		due, stopTimer := timer.Start(limit / checks)
		select {
		case hasReturned := <-ended:
			stopTimer()
			return hasReturned
		case <-g.stopped:
			stopTimer()
			return awaitEnd(ended, min(limit, 2*time.Second))
		case <-due:
			stopTimer()
		}
		idle++
		if g.ctx.isUsed.Swap(false) {
			idle = 0
			g.ctx.Context.Value(g) // a case can try another one, whose progress then counts for both
		}
	}
	g.Errorf("%s", describeHang(limit, g.label))
	g.stop()
	return awaitEnd(ended, min(limit, 2*time.Second))
}

// awaitEnd returns what the channel receives in time, or false.
func awaitEnd(ended <-chan bool, wait time.Duration) bool {
	due, stopTimer := timer.Start(wait)
	defer stopTimer()
	select {
	case hasReturned := <-ended:
		return hasReturned
	case <-due:
		return false
	}
}

// HangLimit returns how long a case may do nothing. That is longer than the waits of the cases themselves, whose failures say more.
// But the case must fail before the timeout of go test, which would print none of the failures.
func HangLimit(t T) time.Duration {
	return max(min(3*Patience(t), TimeLeft(t)/3), 100*time.Millisecond)
}

// TimeLeft returns the time until the timeout of go test, or a day if there is none.
func TimeLeft(t T) (left time.Duration) {
	left = 24 * time.Hour
	defer func() { _ = recover() }() // Deadline panics in a bubble of package synctest
	if timed, ok := t.(interface{ Deadline() (time.Time, bool) }); ok {
		if deadline, ok := timed.Deadline(); ok {
			left = time.Until(deadline)
		}
	}
	return left
}

// NoteProgress tells [Guard] that the case of a context is not hanging. It calls Value, because a derived context
// passes that call on to its parent, whereas it answers Err by itself.
func NoteProgress(ctx context.Context) {
	if ctx != nil { // a case checks that stores refuse a nil context
		ctx.Value(patienceKey{})
	}
}

// A watchedContext notes that somebody uses it, also through a context that is derived from it.
type watchedContext struct {
	context.Context
	isUsed atomic.Bool
}

func (c *watchedContext) noteUse() {
	if !c.isUsed.Load() { // a store for each call would make the goroutines of a case wait for each other
		c.isUsed.Store(true)
	}
}

func (c *watchedContext) Err() error {
	c.noteUse()
	return c.Context.Err()
}

func (c *watchedContext) Value(key any) any {
	c.noteUse()
	return c.Context.Value(key)
}
