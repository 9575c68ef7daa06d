package brokertest

import (
	"fmt"
	"testing"
	"time"
)

// If the test or the broker pauses for longer than the lease, a correct source delivers a message again. Most answers have no
// confirmation, so a case can't tell that from a broken source. It runs once more, with a longer lease.

// extraLease is what the second attempt adds to the lease. Cases wait for several leases, which must stay within receiveTimeout.
const extraLease = 5 * time.Second

// A lapse is a failure that the end of a lease would explain. It ends the first attempt as a panic, because package testing can
// only end a test that fails or is skipped.
type lapse string

// runCase runs each attempt as a subtest, so that its queue is cleaned up before the next one is created.
func runCase(t *testing.T, h Harness, c testCase) {
	t.Helper()
	if h.Lease == 0 {
		c.run(newQueue(t, h))
		return
	}
	var failure lapse
	isSkipped := runSubtest(t, "attempt_1", func(t *testing.T) { failure = firstAttempt(newQueue(t, h), c) })
	if isSkipped {
		t.Skip("its attempt was skipped")
	}
	if failure == "" {
		return
	}
	t.Logf("trying again, because a pause may have outlasted the lease of %v: %s", h.Lease, failure)
	if h.NewWithLease != nil {
		h.Lease += extraLease
	}
	if runSubtest(t, "attempt_2", func(t *testing.T) { c.run(newQueue(t, h)) }) {
		t.Fatal("the first attempt has failed, and the second was skipped")
	}
}

func runSubtest(t *testing.T, name string, test func(*testing.T)) (isSkipped bool) {
	t.Run(name, func(t *testing.T) {
		defer func() { isSkipped = t.Skipped() }()
		test(t)
	})
	return isSkipped
}

func firstAttempt(q *queue, c testCase) (failure lapse) {
	defer func() {
		switch p := recover().(type) {
		case nil:
		case lapse:
			failure = p
		default:
			panic(p)
		}
	}()
	q.canRepeat = true
	c.run(q)
	return ""
}

// canLeaseHaveEnded reports whether the case has run for long enough to lose a delivery.
func (q *queue) canLeaseHaveEnded() bool { return time.Since(q.began) >= q.Lease }

// failOrRepeat ends the attempt after a failure that the end of a lease would explain. Call it in the case's goroutine.
func (q *queue) failOrRepeat(format string, args ...any) {
	q.Helper()
	failure := fmt.Sprintf(format, args...)
	if !q.canRepeat || !q.canLeaseHaveEnded() {
		q.Fatal(failure)
	}
	panic(lapse(failure))
}
