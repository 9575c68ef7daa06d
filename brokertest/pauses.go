package brokertest

import (
	"fmt"
	"sync"
	"testing"
	"time"
)

// If the test or the broker pauses for longer than the lease, a correct source delivers a message
// again. Most answers have no confirmation, so a case can't tell that from a broken source. It runs
// again only if this process has noticed pauses, so on a quiet machine every failure counts.

// maxAttempts is how often a case runs before a failure counts that a pause could explain.
const maxAttempts = 10

// runCase runs a case until it has a verdict. Each attempt is a subtest, so that its queue is
// cleaned up before the next one is created.
func runCase(t *testing.T, h Harness, run func(*queue)) {
	t.Helper()
	if h.Lease == 0 {
		run(newQueue(t, h))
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
			run(q)
		})
		if !passed || !skipped {
			return
		}
		if q == nil || !q.mustRepeat {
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
	if !q.canRepeat || !q.canLeaseHaveEnded() || q.paused() < q.Lease/10 {
		q.Fatal(failure)
	}
	q.mustRepeat = true
	q.Skipf("the case runs again, because a pause may have outlasted the lease: %s", failure)
}
