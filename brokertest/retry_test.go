package brokertest

import (
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/stretchr/testify/assert"
)

// A failing case fails its test, so each one runs in a process of its own.
func TestCaseIsTriedOnceMoreWithALongerLease(t *testing.T) {
	const variable = "BROKERTEST_CASE"
	const cameAgain = "a message came again"
	type history struct {
		lease, age    time.Duration
		hasFixedLease bool
		failures      int  // attempts that fail before one passes
		thenSkips     bool // that one is skipped instead
		wantLeases    string
		wantVerdict   string
	}
	histories := map[string]history{
		"no failure":       {lease: time.Second, age: time.Second, wantLeases: "[1s]", wantVerdict: "PASS"},
		"one pause":        {lease: time.Second, age: time.Second, failures: 1, wantLeases: "[1s 6s]", wantVerdict: "PASS"},
		"fixed lease":      {lease: time.Second, age: time.Second, hasFixedLease: true, failures: 1, wantLeases: "[1s 1s]", wantVerdict: "PASS"},
		"broken source":    {lease: time.Second, age: time.Hour, failures: 2, wantLeases: "[1s 6s]", wantVerdict: "FAIL"},
		"within the lease": {lease: time.Hour, failures: 1, wantLeases: "[1h0m0s]", wantVerdict: "FAIL"},
		"no lease":         {age: time.Hour, failures: 1, wantLeases: "[0s]", wantVerdict: "FAIL"},
		"not run":          {lease: time.Second, age: time.Second, thenSkips: true, wantLeases: "[1s]", wantVerdict: "SKIP"},
		"never passes":     {lease: time.Second, age: time.Second, failures: 1, thenSkips: true, wantLeases: "[1s 6s]", wantVerdict: "FAIL"},
	}
	if h, isChild := histories[os.Getenv(variable)]; isChild {
		var leases []time.Duration
		defer func() { t.Log("leases:", leases) }()
		create := func(_ *testing.T, lease time.Duration) Queue {
			leases = append(leases, lease)
			return Queue{Source: func() ack.Source { return nil }}
		}
		harness := Harness{Lease: h.lease, NewWithLease: create}
		if h.hasFixedLease {
			harness = Harness{Lease: h.lease, New: func(t *testing.T) Queue { return create(t, h.lease) }}
		}
		runCase(t, harness, testCase{run: func(q *queue) {
			assert.Equal(q, leases[len(leases)-1], q.Lease)
			q.began = q.began.Add(-h.age)
			if len(leases) <= h.failures {
				q.failOrRepeat(cameAgain)
			}
			q.needs("Restart", !h.thenSkips)
		}})
		return
	}
	for name, h := range histories {
		child := exec.CommandContext(t.Context(), os.Args[0], "-test.v", "-test.run=^"+t.Name()+"$") //nolint:gosec // the test itself
		child.Env = append(os.Environ(), variable+"="+name)
		out, err := child.CombinedOutput()
		assert.Contains(t, string(out), "--- "+h.wantVerdict+": "+t.Name()+" ", "%s: %v", name, err)
		assert.Contains(t, string(out), "leases: "+h.wantLeases, name)
		assert.Equal(t, h.failures, strings.Count(string(out), cameAgain), name)
		assert.Equal(t, h.thenSkips, strings.Contains(string(out), "--- SKIP"), name)
	}
}
