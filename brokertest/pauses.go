package brokertest

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
)

// If the test or the broker pauses for longer than the lease, a correct source delivers a message
// again. Most answers have no confirmation, so a case can't tell that from a broken source. It runs
// again only if this process has noticed pauses, so on a quiet machine every failure counts.

// maxAttempts is how often a case runs before a failure counts that a pause could explain.
const maxAttempts = 10

// repeatReason is the same for all repeats, so that a tool which groups skipped tests by their reason counts them.
const repeatReason = "an attempt of brokertest has failed and is repeated, because a pause may have outlasted the lease"

// repeats counts the failed attempts that were repeated, by the name of their case. It is safe for concurrent use.
type repeats struct {
	mu     sync.Mutex
	byCase map[string]int
}

func (r *repeats) add(name string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.byCase == nil {
		r.byCase = map[string]int{}
	}
	r.byCase[name]++
}

// String returns the total, and a line for each case that was repeated.
func (r *repeats) String() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	total := 0
	var lines strings.Builder
	for _, name := range slices.Sorted(maps.Keys(r.byCase)) {
		total += r.byCase[name]
		fmt.Fprintf(&lines, "\n%s: %d", name, r.byCase[name])
	}
	return fmt.Sprintf("failed attempts that were repeated after a pause: %d%s", total, lines.String())
}

// runCase runs a case until it has a verdict. Each attempt is a subtest, so that its queue is
// cleaned up before the next one is created. Once an attempt has failed, only one that passes can
// keep the case from failing.
func runCase(t *testing.T, h Harness, c testCase, repeated *repeats) {
	t.Helper()
	if h.Lease == 0 {
		c.run(newQueue(t, h))
		return
	}
	for attempt := 1; ; attempt++ {
		var q *queue
		skipped := false
		passed := t.Run(fmt.Sprint("attempt_", attempt), func(t *testing.T) {
			defer func() { skipped = t.Skipped() }()
			q = newQueue(t, h)
			q.canRepeat = attempt < maxAttempts
			q.paused = measurePauses(t)
			c.run(q)
		})
		switch {
		case !passed || !skipped:
			return
		case q != nil && q.mustRepeat:
			repeated.add(c.name)
		case attempt > 1:
			t.Fatalf("attempt %d was skipped, and all earlier ones have failed", attempt)
		default:
			t.Skip("its attempt was skipped")
		}
	}
}

// measurePauses returns a function that tells how long a goroutine has been kept from running so far.
func measurePauses(t *testing.T) (total func() time.Duration) {
	const tick = 5 * time.Millisecond
	totals := make(chan time.Duration)
	var watching sync.WaitGroup
	t.Cleanup(watching.Wait)
	watching.Go(func() {
		var paused time.Duration
		for last := time.Now(); t.Context().Err() == nil; {
			time.Sleep(tick)
			now := time.Now()
			if late := now.Sub(last) - tick; late > tick {
				paused += late
			}
			last = now
			select {
			case totals <- paused:
			default:
			}
		}
	})
	return func() time.Duration { return <-totals }
}

// canLeaseHaveEnded reports whether the case has run for long enough to lose a delivery.
func (q *queue) canLeaseHaveEnded() bool { return time.Since(q.began) >= q.Lease }

// failOrRepeat ends the attempt after a failure that the end of a lease would explain.
func (q *queue) failOrRepeat(format string, args ...any) {
	q.Helper()
	failure := fmt.Sprintf(format, args...)
	if !q.canRepeat || !q.canLeaseHaveEnded() {
		q.Fatal(failure)
	}
	paused := q.paused()
	if paused < q.Lease/10 {
		q.Fatal(failure)
	}
	q.mustRepeat = true
	q.Logf("after pauses of %v, with a lease of %v: %s", paused.Round(time.Millisecond), q.Lease, failure)
	q.Skip(repeatReason)
}
