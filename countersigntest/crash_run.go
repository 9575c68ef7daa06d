package countersigntest

import (
	"context"
	"sync"
	"testing"

	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
)

// A crashRun is one run of a scenario of [CrashFlows]. It is the scenario's t, which is how [New] and [Work] find it.
//
// # Steps
//
//  1. The [tracker] follows the flows that the worker runs, and at the fault's place takes the process down. From then on the stores
//     refuse each call, and no function of a step begins. So RunDue returns.
//  2. [crashRun.work] brings the process up again, with the same stores and the same worker. The scenario has handed those to its
//     handlers, so it could not go on with others.
//  3. [crashRun.recoverFlow] does for the flow what the passing of time would do, and RunDue is called again.
//  4. When the scenario has returned, its histories and books become a [report].
//
// # Why the clock stands still
//
// If a run waited for the lease, a back-off or the end of a doubt, other flows would overtake the one with the fault, and timeouts
// would fire. Its steps would differ, and nothing would be wrong with the code. So the recovery gives the lease back, wakes the flow
// and settles the doubt instead. Only a look-up that misses a call which may have been made gets real time, because it may be slow.
type crashRun struct {
	testing.TB
	ctx     context.Context
	tracker *tracker
	worker  *occurrence.Worker // that has run last

	ended map[string]endedRounds // by the ids of the flows' jobs

	mu       sync.Mutex
	clocks   []clock // of the scenario's databases
	cleanups []func()
}

// runScenario makes one run. If the test fails in it, it does not return.
func runScenario(t testing.TB, scenario func(testing.TB) any, tracker *tracker) report {
	t.Helper()
	hadFailed := t.Failed()
	ctx, cancel := context.WithCancel(t.Context())
	r := &crashRun{TB: t, ctx: ctx, tracker: tracker, ended: map[string]endedRounds{}}
	result := func() report {
		t.Helper()
		defer func() { // also after Fatal
			t.Helper()
			if t.Failed() && !hadFailed {
				t.Errorf("countersigntest: the test has failed in a run with %s", tracker.fault)
			}
		}()
		defer r.cleanUp()
		defer cancel()
		return r.report(scenario(r))
	}()
	if t.Failed() && !hadFailed {
		t.FailNow()
	}
	return result
}

// Context ends with the run.
func (r *crashRun) Context() context.Context { return r.ctx }

// Cleanup has f called at the end of the run, so that only one database is open at a time.
func (r *crashRun) Cleanup(f func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.cleanups = append(r.cleanups, f)
}

func (r *crashRun) cleanUp() {
	r.mu.Lock()
	if len(r.cleanups) == 0 {
		r.mu.Unlock()
		return
	}
	last := r.cleanups[len(r.cleanups)-1]
	r.cleanups = r.cleanups[:len(r.cleanups)-1]
	r.mu.Unlock()
	defer r.cleanUp() // also if last fails the test
	last()
}

func (r *crashRun) addClock(c clock) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.clocks = append(r.clocks, c)
}

func (r *crashRun) allClocks() []clock {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.clocks
}

// work is RunDue with the run's fault, and the recovery from it.
func (r *crashRun) work(w *occurrence.Worker) (all occurrence.Handled, err error) {
	r.Helper()
	if len(r.allClocks()) == 0 {
		r.Fatalf("countersigntest: the scenario must make a new database, with the t that it gets")
	}
	if w != nil {
		r.worker = w
		hooks := jobstep.WorkerOf(w)
		hooks.Intercept = r.tracker.intercept
		hooks.Watcher = r.tracker
		hooks.ReadsAllRounds = true
	}
	for {
		handled, err := r.tracker.guard.runDue(r, w)
		for _, job := range handled.Postponed {
			r.keepEndedRound(job)
		}
		all.Done = append(all.Done, handled.Done...)
		all.Failed = append(all.Failed, handled.Failed...)
		all.Postponed = append(all.Postponed, handled.Postponed...)
		all.Left = handled.Left
		wasDown, mistake := r.tracker.restart()
		if mistake != "" {
			r.Fatalf("countersigntest: %s", mistake)
		}
		if !wasDown {
			return all, err
		}
		r.recoverFlow()
	}
}
