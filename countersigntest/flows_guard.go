package countersigntest

import (
	"context"
	"fmt"
	"sync"
	"testing"

	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
)

// A roundGuard ends a call of RunDue in which a flow continues for ever. A round that has taken a signal or has waited for a child needs
// no pause, so such a flow can always be due, although the clock stands still.
type roundGuard struct {
	mu      sync.Mutex
	rounds  map[flowstore.Ref]int // that have ended in the latest call
	stop    context.CancelFunc    // ends that call
	mistake string
}

// guardsMu lets several goroutines call [Work] with one worker.
var guardsMu sync.Mutex

// guardOf returns the guard that watches a worker's flows. It stays with the worker, because other goroutines may be running that.
func guardOf(w *occurrence.Worker) *roundGuard {
	guard := &roundGuard{}
	if w == nil {
		return guard
	}
	guardsMu.Lock()
	defer guardsMu.Unlock()
	hooks := jobstep.WorkerOf(w)
	if earlier, isGuarded := hooks.Watcher.(*roundGuard); isGuarded {
		return earlier
	}
	if hooks.Watcher == nil {
		hooks.Watcher = guard
	}
	return guard
}

// runDue is RunDue of a worker whose runs the guard is told of.
func (g *roundGuard) runDue(t testing.TB, w *occurrence.Worker) (occurrence.Handled, error) {
	t.Helper()
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	g.mu.Lock()
	g.rounds = map[flowstore.Ref]int{}
	g.stop = stop
	g.mu.Unlock()

	handled, err := w.RunDue(ctx)

	g.mu.Lock()
	defer g.mu.Unlock()
	g.rounds = nil
	if g.mistake != "" {
		t.Fatalf("countersigntest: %s", g.mistake)
	}
	return handled, err
}

// AfterRun implements [jobstep.Watcher].
func (g *roundGuard) AfterRun(f jobstep.Function, _ bool, _ []byte) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if f.Step != flowstore.ContinuedName || g.rounds == nil {
		return
	}
	flow := refOf(f)
	g.rounds[flow]++
	if g.rounds[flow] > mostRounds {
		const text = "%s has continued %d times while the clock stood still: check that each round sleeps, or waits for something that takes time"
		g.mistake = fmt.Sprintf(text, describeFlow(flow), mostRounds)
		g.stop()
	}
}

// BeforeStep implements [jobstep.Watcher].
func (*roundGuard) BeforeStep(jobstep.Function, bool) {}

// AfterFunction implements [jobstep.Watcher].
func (*roundGuard) AfterFunction(jobstep.Function, any) {}
