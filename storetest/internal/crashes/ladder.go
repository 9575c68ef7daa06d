package crashes

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/storetest/internal/model"
	"github.com/countersign/countersign/storetest/internal/sample"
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

// script is what each child of CrashLadder sends, and what the store must hold after each request.
type script struct {
	requests []any
	states   []*model.Model // states[n] is the state after n requests
}

// newScript returns a script with requests of all kinds that the backend has. All events have a time,
// because the model does not know the store's.
func newScript(has store.Capabilities) *script {
	m := model.New(suite.NewClock())
	s := &script{states: []*model.Model{m.Clone()}}
	send := func(req any) {
		m.Ask(req)
		s.requests = append(s.requests, req)
		s.states = append(s.states, m.Clone())
	}
	if has.Owners {
		send(durable.CreateOwner{Owner: "orders", Mode: durable.EventHistory, Fence: sample.FirstFence})
		send(durable.CreateOwner{Owner: "basket", Mode: durable.Snapshot, Fence: sample.FirstFence})
		send(m.Commit("orders", "m1"))
		send(m.Commit("basket", "m1"))
		send(durable.RecordReceipt{Owner: "orders", Fence: sample.FirstFence, Receipt: sample.Applied("r", "pending of m1")})
		send(durable.AdvanceFence{Owner: "orders", Fence: sample.FirstFence + 2})
		send(m.Commit("orders", "m2"))
	}
	if has.Events {
		send(sample.Register(sample.StandardTypes...))
		send(sample.AppendOf(sample.FullEvent("1"), sample.FullEvent("2")))
	}
	if has.Owners && has.Events && has.Transactions {
		send(model.Transaction{Requests: []any{m.Commit("orders", "m3"), m.Commit("basket", "m2"), sample.AppendOf(sample.FullEvent("3"))}})
	}
	for _, state := range s.states {
		for _, req := range s.requests {
			if _, ok := req.(model.Transaction); !ok {
				state.Name(req) // so that a comparison finds what a request has left behind
			}
		}
	}
	return s
}

// try runs f with a session on an open store, in the state after n requests, and returns the failures.
func (s *script) try(ctx context.Context, b suite.Backend, n int, f func(s *session.Session)) error {
	if len(s.requests) == 0 {
		return fmt.Errorf("%T implements neither durable.Store nor eventlog.Store", b)
	}
	hd := session.NewHandle(b)
	v := suite.Case{Run: func(t suite.T, _ suite.Harness) {
		f(&session.Session{T: t, Store: hd, Has: store.CapabilitiesOf(b), Met: hd.Met, Model: s.states[n].Clone()})
	}}.Try(ctx, suite.Harness{})
	if v.Failed() {
		return fmt.Errorf("%s", strings.Join(v.Failures, "\n"))
	}
	return nil
}

// check compares the store with the state after done requests. If the child was killed, it may also
// hold the next request. Then check sends the whole script again.
func (s *script) check(ctx context.Context, b suite.Backend, done int, killed bool) error {
	compare := func(s *session.Session) { s.CompareAll() }
	err := s.try(ctx, b, done, compare)
	if err != nil && killed && done < len(s.requests) {
		done++
		if s.try(ctx, b, done, compare) == nil {
			err = nil
		}
	}
	if err != nil {
		return fmt.Errorf("the store must hold what was acknowledged, and of the request that was under way all or nothing: %w", err)
	}
	return s.try(ctx, b, done, func(one *session.Session) {
		for _, req := range s.requests {
			one.Exchange(req)
		}
		one.CompareAll()
	})
}

// runChild runs this test binary as a child process, with only the current test, on the
// database at location. The child ends when it is killed or has finished. unharmed means
// that it finished. report gets every other line that the child prints with ladderMark.
func runChild(t suite.T, location, step, stdin string, patience time.Duration, report func(line string) error) (unharmed bool, err error) {
	self, err := os.Executable()
	if err != nil {
		return false, err
	}
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	cmd := exec.CommandContext(ctx, self, "-test.run="+OnlyTest(t.Name()), "-test.count=1", "-test.short="+strconv.FormatBool(testing.Short()))
	cmd.Env = append(os.Environ(), LadderTest+"="+t.Name(), ladderLocation+"="+location, ladderStep+"="+step)
	cmd.Stdin = strings.NewReader(stdin)
	out, ended := cmd.CombinedOutput()
	killed := false
	lines := bufio.NewScanner(bytes.NewReader(out))
	for lines.Scan() {
		line, ok := strings.CutPrefix(lines.Text(), ladderMark)
		switch {
		case !ok:
		case line == "killed":
			killed = true
		case line == "through":
			unharmed = true
		default:
			if err := report(line); err != nil {
				return false, err
			}
		}
	}
	if killed == unharmed || unharmed != (ended == nil) || ctx.Err() != nil {
		return false, errors.Join(fmt.Errorf("the child process was neither killed at its step nor did it finish:\n%.4000s", out), ended, ctx.Err())
	}
	return unharmed, nil
}

// OnlyTest returns the -test.run pattern that matches exactly one test or subtest.
func OnlyTest(name string) string {
	parts := strings.Split(name, "/")
	for i, part := range parts {
		parts[i] = "^" + regexp.QuoteMeta(part) + "$"
	}
	return strings.Join(parts, "/")
}
