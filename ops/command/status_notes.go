package command

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign/internal/errorgroup"
	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/internal/operating/backlog"
	"github.com/countersign/countersign/internal/repeat"
	"github.com/countersign/countersign/ops"
)

// noteBytes is how much status shows of a note, and of an error. A longer one loses its middle.
const noteBytes = 240

// waitingCell returns how much waits. For the outbox that is its messages, and [noteCell] has the keys.
func waitingCell(b ops.Backlog) string {
	return backlog.Number(max(b.Waiting, b.Backlog), b.AtLeast)
}

// noteCell returns the note and the error. Each is shortened by itself, so that a long subject in the note can't push the error out.
func noteCell(b ops.Backlog, now time.Time) string {
	var clauses []string
	if b.Messages > b.Waiting && b.Waiting > 0 {
		clauses = append(clauses, "in "+backlog.Counted(b.Waiting, "key", "keys"))
	}
	if b.RetryAt.After(now) {
		clauses = append(clauses, "next attempt in "+shortDuration(max(b.RetryAt.Sub(now), time.Second)))
	}
	if b.Error != "" {
		note := strings.TrimSuffix(b.Note, ": "+b.Error)
		message, _ := errorgroup.SplitStack(b.Error)
		clauses = append(clauses, repeat.ErrorText(note, noteBytes)+": "+repeat.ErrorText(message, noteBytes))
	} else if b.Note != "" {
		clauses = append(clauses, repeat.ErrorText(b.Note, noteBytes))
	}
	return strings.Join(clauses, "; ")
}

// printRefusals prints which consumers have lately refused messages, or given them up.
func (c *call) printRefusals(all []ops.Backlog) {
	for _, b := range all {
		if b.Refusals == "" {
			continue
		}
		fmt.Fprintln(c.out)
		for line := range strings.SplitSeq(b.Refusals, "\n") {
			fmt.Fprintln(c.out, clean(line))
		}
		fmt.Fprintf(c.out, "to see the new ones:\n  %s\n", c.line("list", "-state", "refused", "-since", "1h", "calls"))
	}
}

// printReasons prints the waiting jobs by reason, under the names that list takes for -state. If all are due or held, the table has said
// it already.
func (c *call) printReasons(all []ops.Backlog) {
	hasOtherReason := func(b ops.Backlog) bool { return b.Waits != ops.WaitCounts{Due: b.Waits.Due, Held: b.Waits.Held} }
	if !slices.ContainsFunc(all, hasOtherReason) {
		return
	}
	fmt.Fprintln(c.out, "\nwaiting jobs, by state:")
	for _, b := range all {
		if b.Waits != (ops.WaitCounts{}) {
			_, name := namesOf(b)
			fmt.Fprintf(c.out, "  %s: %s\n", clean(name), describeReasons(b))
		}
	}
}

func describeReasons(b ops.Backlog) string {
	byWait := backlog.ByWait(b.Waits)
	var parts []string
	for _, wait := range jobwait.All() {
		if byWait[wait] > 0 {
			parts = append(parts, backlog.Number(byWait[wait], b.AtLeast)+" "+string(wait))
		}
	}
	if b.Abandoned > 0 {
		parts = append(parts, backlog.Number(b.Abandoned, b.AtLeast)+" abandoned")
	}
	return strings.Join(parts, ", ")
}
