// Package selection decides which waiting jobs a bulk action takes, and says so in words. The console and the command both use it.
//
// The state "waiting" has jobs that wait for very different reasons. An operator who runs them all after an outage means those in
// their backoff. A wait that the job's own code has asked for is a part of its business rules, and ending it can't be taken back. So
// such a job is run only if its reason is the state that was chosen.
package selection

import (
	"fmt"
	"slices"
	"strings"

	"github.com/countersign/countersign/internal/jobwait"
)

// run is ops.Run.
const run = "run"

// deliberate are the waits that a job's own code has asked for.
var deliberate = []jobwait.Wait{jobwait.Sleeping, jobwait.Signal, jobwait.Children}

// words follow a number of jobs.
var words = map[jobwait.Wait]string{
	jobwait.Due:         "due",
	jobwait.Scheduled:   "scheduled for later",
	jobwait.Retrying:    "retrying",
	jobwait.Sleeping:    "sleeping",
	jobwait.Signal:      "waiting for a signal",
	jobwait.Children:    "waiting for children",
	jobwait.InDoubt:     "in doubt",
	jobwait.Held:        "held",
	jobwait.RateLimited: "rate-limited",
	jobwait.Ordered:     "behind an order key",
}

// A Tally counts the waiting jobs of one bulk action by their reasons.
type Tally struct {
	Included map[jobwait.Wait]int `json:"included,omitempty"`
	LeftOut  map[jobwait.Wait]int `json:"left_out,omitempty"`

	action string
	state  string
}

// NewTally returns an empty tally for an ops.Action and the State of its ops.Filter.
func NewTally(action, state string) *Tally {
	return &Tally{Included: map[jobwait.Wait]int{}, LeftOut: map[jobwait.Wait]int{}, action: action, state: state}
}

// Take counts a record that offers the action, and reports whether the action takes it. wait is that of its ops.Item.
func (t *Tally) Take(wait string) bool {
	reason := jobwait.Wait(wait)
	switch {
	case wait == "":
	case t.action == run && wait != t.state && slices.Contains(deliberate, reason):
		t.LeftOut[reason]++
		return false
	default:
		t.Included[reason]++
	}
	return true
}

// Sentences say which waiting jobs the action takes, what it does to their waits, and which it leaves out.
func (t *Tally) Sentences() (all []string) {
	if len(t.Included) > 0 {
		all = append(all, "Included: "+describe(t.Included)+".")
	}
	if t.action == run && t.Included[jobwait.Scheduled] > 0 {
		all = append(all, "Scheduled jobs run before their time.")
	}
	if t.action == run && t.Included[jobwait.Sleeping] > 0 {
		all = append(all, "Their sleeps end early, which can't be taken back.")
	}
	if len(t.LeftOut) > 0 {
		all = append(all, "Left out, because their own code has asked to wait: "+describe(t.LeftOut)+".")
	}
	return all
}

func describe(counts map[jobwait.Wait]int) string {
	var parts []string
	for _, reason := range jobwait.All() {
		if n := counts[reason]; n > 0 {
			parts = append(parts, fmt.Sprint(n, " ", words[reason]))
		}
	}
	return strings.Join(parts, ", ")
}
