package countersigntest

import (
	"errors"
	"fmt"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/store"
)

// A Fault is what happens to a commit.
type Fault int

const (
	NoFault      Fault = iota // the commit succeeds: use it to choose a later one
	Unavailable               // nothing is written, and the caller can retry: [countersign.ErrRetryable]
	LostReply                 // it is committed, and the caller can't know: [countersign.ErrUnknownOutcome]
	KilledBefore              // the process is killed, and nothing is written: see [Database.Kill]
	KilledAfter               // it is committed, and then the process is killed
)

var (
	errUnavailable = &store.UnavailableError{Reason: "the test has made the commit fail"}
	errLost        = errors.New("countersigntest: the test has lost the reply")
	errKilled      = fmt.Errorf("countersigntest: the test has killed the process: %w", countersign.ErrClosed)
)

// FailCommits sets what happens to the next commits, in this order. Only transactions that write count, and
// those of InTx. A worker commits twice for each job: when it claims the job, and when it stores the outcome. Each
// step adds one, and a call two. A Continue adds one if it deletes an earlier round. If the test makes too few commits, it fails.
func (d *Database[S]) FailCommits(faults ...Fault) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.faults = append(d.faults, faults...)
}

// Kill acts as if the process had been killed. The stores that are open write nothing any more, and each call gets
// [countersign.ErrClosed]. To go on as the next process, call [Database.Open] again. Leases of the killed process
// stay until the clock has passed their end. You can call Kill anywhere, also in a handler.
func (d *Database[S]) Kill() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.kills++
}

// fault is what a store asks that was opened after so many kills.
func (d *Database[S]) fault(process int, commits bool) (refused, lost error) {
	if d.tracker != nil {
		if err := d.tracker.refusal(commits); err != nil {
			return err, nil
		}
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if process != d.kills {
		return errKilled, nil
	}
	if !commits || len(d.faults) == 0 {
		return nil, nil
	}
	next := d.faults[0]
	d.faults = d.faults[1:]
	switch next {
	case Unavailable:
		return errUnavailable, nil
	case LostReply:
		return nil, errLost
	case KilledBefore:
		d.kills++
		return errKilled, nil
	case KilledAfter:
		d.kills++
		return nil, errKilled
	}
	return nil, nil
}

// checkFaults fails a test whose faults have not happened: it has not tested what it says.
func (d *Database[S]) checkFaults() {
	d.mu.Lock()
	defer d.mu.Unlock()
	if slices.ContainsFunc(d.faults, func(f Fault) bool { return f != NoFault }) && !d.t.Failed() {
		d.t.Errorf("countersigntest: the test made too few commits: %d faults of FailCommits are left", len(d.faults))
	}
}
