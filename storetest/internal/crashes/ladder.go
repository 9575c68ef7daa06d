package crashes

import (
	"context"
	"errors"
	"fmt"
	"os"
	"runtime"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/storetest/internal/model"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// A Ladder says how to open a store that is killed while it works. The type of this name in package storetest explains the fields.
type Ladder struct {
	New     func(t suite.T) (location string)
	Open    func(ctx context.Context, location string, step func()) (suite.Backend, error)
	Effects int
}

// The environment variables of a child process.
const (
	LadderTest     = "COUNTERSIGN_LADDER_TEST"     // the name of the test that started it
	ladderLocation = "COUNTERSIGN_LADDER_LOCATION" // the location of the database
	ladderStep     = "COUNTERSIGN_LADDER_STEP"     // the step at which it kills itself
)

// ladderMark is the prefix of the lines with which a child reports to its parent.
const ladderMark = "countersign ladder: "

// CrashLadder kills the store at every I/O step in turn and checks what is left in the database. In a child process, it runs the
// script and does not return.
func CrashLadder(t *testing.T, l Ladder) {
	t.Helper()
	switch os.Getenv(LadderTest) {
	case "":
		KillAtEachStep(t, l)
	case t.Name():
		os.Exit(runScriptUntilKilled(l))
	}
	// Otherwise this process is the child of another test's ladder.
}

// KillAtEachStep kills a child at each step in turn. Several children run at the same
// time.
func KillAtEachStep(t suite.T, l Ladder) {
	t.Helper()
	const highest = 100_000
	var next, last atomic.Int64
	last.Store(highest)
	var wg sync.WaitGroup
	for range max(2, runtime.GOMAXPROCS(0)) {
		wg.Go(func() {
			defer suite.FailOnPanic(t)
			for !t.Failed() {
				n := next.Add(1)
				if n > last.Load() {
					return
				}
				unharmed, err := l.killAtStep(t, n)
				if err != nil {
					t.Errorf("killed at step %d: %v", n, err)
				}
				if unharmed && n < last.Load() {
					last.Store(n)
				}
			}
		})
	}
	wg.Wait()
	if t.Failed() {
		return
	}
	kills := last.Load() - 1
	if least := int64(len(newScript(store.Capabilities{Owners: true}).requests)); kills < least {
		t.Fatalf("the script finished after %d steps, but it has at least %d requests: the store does not call step around each of its I/O operations", kills, least)
	}
	t.Logf("killed at each of %d steps", kills)
}

// killAtStep runs a child that kills itself at step n, and checks the database
// afterwards. unharmed means that the child finished the script first.
func (l Ladder) killAtStep(t suite.T, n int64) (unharmed bool, err error) {
	newLocation := suite.T.TempDir
	if l.New != nil {
		newLocation = l.New
	}
	step := &stepT{T: t}
	defer step.clean() // a server need not keep hundreds of databases
	location := newLocation(step)
	done, hasJobs, unharmed, err := runScriptChild(t, location, n)
	if err != nil {
		return false, err
	}
	b, err := l.Open(t.Context(), location, func() {})
	if err != nil {
		return unharmed, fmt.Errorf("after %d requests: reopen the store: %w", done, err)
	}
	defer func() { err = errors.Join(err, b.Close()) }()
	if err := newScript(store.CapabilitiesOf(b)).check(t.Context(), b, done, !unharmed); err != nil {
		return unharmed, fmt.Errorf("after %d requests: %w", done, err)
	}
	return unharmed, checkLeasedJobs(t.Context(), b, hasJobs)
}

// A stepT is a T that cleans up after one step of the ladder.
type stepT struct {
	suite.T
	cleanups []func()
}

func (t *stepT) Cleanup(f func()) { t.cleanups = append(t.cleanups, f) }

func (t *stepT) clean() {
	for _, f := range slices.Backward(t.cleanups) {
		f()
	}
}

// runScriptChild runs a child. It returns the number of operations that the child
// reported as done, whether its jobs must exist, and whether the child finished the script.
func runScriptChild(t suite.T, location string, n int64) (done int, hasJobs, unharmed bool, err error) {
	const patience = 2 * time.Minute
	unharmed, err = runChild(t, location, strconv.FormatInt(n, 10), "", patience, func(line string) (err error) {
		if line == jobsRecorded || line == jobStarted {
			hasJobs = true
			return nil
		}
		if done, err = strconv.Atoi(line); err != nil {
			return fmt.Errorf("unexpected output of the child: %q", line)
		}
		return nil
	})
	return done, hasJobs, unharmed, err
}

// runScriptUntilKilled is the child process: it runs the script and kills itself at its
// step. If it finishes, it returns the exit code of the process.
func runScriptUntilKilled(l Ladder) int {
	report := func(what any) { fmt.Printf("\n%s%v\n", ladderMark, what) }
	killStep, err := strconv.ParseInt(os.Getenv(ladderStep), 10, 64)
	if err != nil {
		fmt.Println(err)
		return 1
	}
	// A background goroutine of the store can reach the step while the script finishes. Whichever
	// takes this lock ends the process, so it is never unlocked.
	var ending sync.Mutex
	var steps atomic.Int64
	var isUncounted atomic.Bool
	step := func() {
		if isUncounted.Load() || steps.Add(1) != killStep {
			return
		}
		ending.Lock()
		report("killed")
		killSelf()
	}
	ctx := context.Background()
	b, err := l.Open(ctx, os.Getenv(ladderLocation), step)
	if err != nil {
		fmt.Println("open:", err)
		return 1
	}
	all := newScript(store.CapabilitiesOf(b))
	err = all.try(ctx, b, 0, func(s *session.Session) {
		for i, req := range all.requests {
			s.Send(model.Accepted, req)
			report(i + 1)
		}
	})
	if err == nil {
		err = runLeasedJobs(ctx, b, func(counts bool) { isUncounted.Store(!counts) }, report)
	}
	if err != nil {
		fmt.Println(err)
		return 1
	}
	ending.Lock()
	report("through")
	return 0
}

// killSelf ends the process like kill -9: no buffer is flushed and no deferred call
// runs.
func killSelf() {
	self, err := os.FindProcess(os.Getpid())
	if err == nil {
		err = self.Kill()
	}
	if err != nil {
		panic(fmt.Sprintf("storetest: this process can't kill itself: %v", err))
	}
	select {} // wait for the signal
}
