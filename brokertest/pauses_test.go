package brokertest

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/stretchr/testify/assert"
)

// A failing case fails its test, so each one runs in a process of its own.
func TestOnlyWhatAPauseExplainsIsRepeated(t *testing.T) {
	const variable = "BROKERTEST_CASE"
	const cameAgain = "a message came again"
	type history struct {
		lease, pause time.Duration
		failures     int  // attempts that fail before one passes
		thenSkips    bool // that one is skipped instead
		wantFailures int
		wantRepeats  int
		wantVerdict  string
	}
	histories := map[string]history{
		"no failure":      {lease: time.Hour, pause: time.Hour, wantVerdict: "PASS"},
		"one pause":       {lease: time.Hour, pause: time.Hour, failures: 1, wantFailures: 1, wantRepeats: 1, wantVerdict: "PASS"},
		"three pauses":    {lease: time.Hour, pause: time.Hour, failures: 3, wantFailures: 3, wantRepeats: 3, wantVerdict: "PASS"},
		"broken source":   {lease: time.Hour, pause: time.Hour, failures: maxAttempts, wantFailures: maxAttempts, wantRepeats: maxAttempts - 1, wantVerdict: "FAIL"},
		"without a pause": {lease: time.Hour, failures: 1, wantFailures: 1, wantVerdict: "FAIL"},
		"no lease":        {pause: time.Hour, failures: 1, wantFailures: 1, wantVerdict: "FAIL"},
		"not run":         {lease: time.Hour, pause: time.Hour, thenSkips: true, wantVerdict: "SKIP"},
		"never passes":    {lease: time.Hour, pause: time.Hour, failures: 1, thenSkips: true, wantFailures: 1, wantRepeats: 1, wantVerdict: "FAIL"},
	}
	if h, isChild := histories[os.Getenv(variable)]; isChild {
		queues := 0
		harness := Harness{Lease: h.lease, New: func(*testing.T) Queue {
			queues++
			return Queue{Source: func() ack.Source { return nil }}
		}}
		var repeated repeats
		defer t.Log(&repeated)
		runCase(t, harness, testCase{name: "the_case", run: func(q *queue) {
			q.began = q.began.Add(-h.lease)
			if h.pause > 0 {
				q.paused = func() time.Duration { return h.pause }
			}
			if queues <= h.failures {
				q.failOrRepeat(cameAgain)
			}
			q.needs("Restart", !h.thenSkips)
		}}, &repeated)
		return
	}
	for name, h := range histories {
		child := exec.CommandContext(t.Context(), os.Args[0], "-test.v", "-test.run=^"+t.Name()+"$") //nolint:gosec // the test itself
		child.Env = append(os.Environ(), variable+"="+name)
		out, err := child.CombinedOutput()
		assert.Contains(t, string(out), "--- "+h.wantVerdict+": "+t.Name()+" ", "%s: %v", name, err)
		assert.Equal(t, h.wantFailures, strings.Count(string(out), cameAgain), name)
		assert.Equal(t, h.wantRepeats, strings.Count(string(out), repeatReason), name)
		assert.Contains(t, string(out), fmt.Sprintf("repeated after a pause: %d\n", h.wantRepeats), name)
		assert.Equal(t, h.wantRepeats > 0, strings.Contains(string(out), fmt.Sprintf("the_case: %d\n", h.wantRepeats)), name)
	}
}
