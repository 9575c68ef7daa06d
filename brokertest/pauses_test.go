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
func TestOnlyWhatAPauseExplainsIsRepeated(t *testing.T) {
	const variable = "BROKERTEST_CASE"
	const cameAgain = "a message came again"
	type history struct {
		lease, pause time.Duration
		failures     int // attempts that fail before one passes
		wantFailures int
		wantVerdict  string
	}
	histories := map[string]history{
		"one pause":       {time.Hour, time.Hour, 1, 1, "PASS"},
		"broken source":   {time.Hour, time.Hour, maxAttempts, maxAttempts, "FAIL"},
		"without a pause": {time.Hour, 0, 1, 1, "FAIL"},
		"no lease":        {0, time.Hour, 1, 1, "FAIL"},
	}
	if h, isChild := histories[os.Getenv(variable)]; isChild {
		queues := 0
		harness := Harness{Lease: h.lease, New: func(*testing.T) Queue {
			queues++
			return Queue{Source: func() ack.Source { return nil }}
		}}
		runCase(t, harness, func(q *queue) {
			q.began = q.began.Add(-h.lease)
			if h.pause > 0 {
				q.paused = func() time.Duration { return h.pause }
			}
			if queues <= h.failures {
				q.failOrRepeat(cameAgain)
			}
		})
		return
	}
	for name, h := range histories {
		child := exec.CommandContext(t.Context(), os.Args[0], "-test.v", "-test.run=^"+t.Name()+"$") //nolint:gosec // the test itself
		child.Env = append(os.Environ(), variable+"="+name)
		out, err := child.CombinedOutput()
		assert.Contains(t, string(out), "--- "+h.wantVerdict+": "+t.Name()+" ", "%s: %v", name, err)
		assert.Equal(t, h.wantFailures, strings.Count(string(out), cameAgain), name)
	}
}
