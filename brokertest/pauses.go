package brokertest

import (
	"fmt"
	"testing"
	"time"
)

// If the test or the broker pauses for longer than the lease, a correct source delivers a message
// again. Most answers have no confirmation, so a case can't tell that from a broken source. But a
// broken source fails in every attempt.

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

// canLeaseHaveEnded reports whether the case has run for long enough to lose a delivery.
func (q *queue) canLeaseHaveEnded() bool { return time.Since(q.began) >= q.Lease }

// failOrRepeat ends the attempt after a failure that the end of a lease would explain.
func (q *queue) failOrRepeat(format string, args ...any) {
	q.Helper()
	failure := fmt.Sprintf(format, args...)
	if !q.canRepeat || !q.canLeaseHaveEnded() {
		q.Fatal(failure)
	}
	q.mustRepeat = true
	q.Skipf("the case runs again, because a pause may have outlasted the lease: %s", failure)
}
