//go:build unix

package faults

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// An event is the first word of an entry.
type event string

const (
	ready event = "ready" // a worker has loaded its code
	began event = "begin"

	// A handler ends with one of these. The first four are also the orders that the test can give it.
	completed event = "complete"
	failed    event = "fail"
	postponed event = "postpone"
	hung      event = "hang" // it never returns, and does nothing more
	stopped   event = "stop" // its worker has told it to

	// The test writes this before it kills or freezes a worker. It ends all handlers of the worker.
	halted event = "halt"
)

// An entry is a line in the books.
type entry struct {
	event   event
	worker  string
	job     string
	attempt int
}

// books are a file to which all workers of a cell append, as their standard output. Each line is one write, so the kernel puts them
// into the order in which they have happened. Separate pipes would give the order in which a busy test has read them.
type books struct {
	t    *testing.T
	file *os.File
}

func (b books) write(e entry) {
	_, err := fmt.Fprintln(b.file, e.event, e.worker, e.job, e.attempt)
	require.NoError(b.t, err)
}

func (b books) text() string {
	text, err := os.ReadFile(b.file.Name())
	require.NoError(b.t, err)
	return string(text)
}

func (b books) read() []entry { return parseEntries(b.t, b.text()) }

// find returns the entries of a job that have an event.
func (b books) find(what event, job string) (found []entry) {
	for _, e := range b.read() {
		if e.event == what && e.job == job {
			found = append(found, e)
		}
	}
	return found
}

func parseEntries(t *testing.T, text string) (entries []entry) {
	for line := range strings.Lines(text) {
		if !strings.HasSuffix(line, "\n") { // it is being written
			break
		}
		var e entry
		_, err := fmt.Sscanln(line, &e.event, &e.worker, &e.job, &e.attempt)
		require.NoError(t, err, "the books have the line %q", line)
		entries = append(entries, e)
	}
	return entries
}

// audit returns the first promise that the entries break, or "".
func audit(entries []entry) string {
	runners := map[string]string{} // the worker of each job that runs
	isCompleted := map[string]bool{}
	for _, e := range entries {
		runner, isRunning := runners[e.job]
		switch {
		case e.event == began && isRunning:
			return fmt.Sprintf("%s runs twice at once, in %s and in %s", e.job, runner, e.worker)
		case e.event == began && isCompleted[e.job]:
			return fmt.Sprintf("%s runs again after it has completed", e.job)
		case e.event == began:
			runners[e.job] = e.worker
		case e.event == halted:
			for job, worker := range runners {
				if worker == e.worker {
					delete(runners, job)
				}
			}
		case runner == e.worker: // else it is the late end of a frozen handler
			delete(runners, e.job)
			isCompleted[e.job] = e.event == completed
		}
	}
	return ""
}

func TestAudit(t *testing.T) {
	for text, broken := range map[string]string{
		"begin x a 1; begin x b 1; complete x a 1; complete x b 1":      "",
		"begin x a 1; fail x a 1; begin y a 2; stop y a 2; begin x a 2": "",
		"begin x a 1; halt x - 0; begin y a 2":                          "",
		"begin x a 1; begin x a 2":                                      "a runs twice at once, in x and in x",
		"begin x a 1; begin y a 2; stop x a 1":                          "a runs twice at once, in x and in y",
		"begin x a 1; halt y - 0; begin y a 2":                          "a runs twice at once, in x and in y",
		"begin x a 1; halt x - 0; begin y a 2; stop x a 1; begin x a 3": "a runs twice at once, in y and in x",
		"begin x a 1; complete x a 1; begin y a 2":                      "a runs again after it has completed",
	} {
		lines := strings.ReplaceAll(text, "; ", "\n") + "\n"
		assert.Equal(t, broken, audit(parseEntries(t, lines)), text)
	}
}
