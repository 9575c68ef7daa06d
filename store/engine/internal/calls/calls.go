// Package calls decides how a request changes the call of a flow. It does no I/O.
//
// A call has three rows, which change in one transaction and under the lock of their job:
//
//   - Its record in the ledger says whether the call has happened. Package ack/rules decides that.
//   - Its note is a receipt of the job that repeats the record's state, so a replay needs only the job's receipts.
//   - Its result is another receipt, which never changes.
//
// Two packages store these rows. Package flows stores the beginning of an attempt together with its step, and the
// result with which the function returns. Package ledger stores the rest: failures, doubt, answers that come after the
// lease, and the decisions of operators.
package calls

import (
	"cmp"
	"encoding/json"
	"fmt"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	ackrules "github.com/countersign/countersign/ack/rules"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/transitions"
	"github.com/countersign/countersign/occurrence"
	queuerules "github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/receipt"
	receiptrules "github.com/countersign/countersign/receipt/rules"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
)

var errGivenUp = &countersign.MalformedError{
	Field: "decision", Reason: "gives up the call of a flow: say whether it has happened",
}

// A Job is the locked job of a call. The zero value stands for a missing job.
type Job struct {
	queuerules.Item
	Queue    int64 // the key of its queue
	IsPruned bool
}

// isRunnableFlow reports whether the job is a flow that has not ended.
func (j *Job) isRunnableFlow() bool {
	return jobstep.IsFlow(j.Trigger) && j.State != occurrence.Completed && j.State != occurrence.Cancelled
}

// A Call is what is stored of one call.
type Call struct {
	Key string // of its record: see [jobstep.CallKey]
	Job Job

	Record       *ack.Record     // nil if there is none
	Note, Result receipt.Receipt // zero if there is none
}

// A Change is what a request does to a call.
type Change struct {
	Record   ack.Record        // after the request; zero if there still is none
	Receipts []receipt.Receipt // that are new or have changed

	AddsResult bool // so the job has made progress
	EndsDoubt  bool // so the job must be woken if it waits
}

// Admit decides a request of the job's worker, which can begin an attempt. The caller has checked the lease.
func (c *Call) Admit(req ack.AdmitDelivery, now time.Time) (change Change, err error) {
	known := c.Record
	note, hasNote := c.decodeNote()
	if !hasNote && known != nil && !transitions.IsInDoubt(*known) {
		known = nil // it is left from a job with this id whose namespace was dropped
	}
	if known == nil && hasNote && note.State != jobstep.NotDone {
		return Change{}, &store.UnusableError{Reason: fmt.Sprintf("the evidence about call %.120q is missing", c.Key)}
	}
	if c.hasResult() { // a late answer has come since the job read its steps
		req.Attempt = ""
	}
	req.Delivery = jobqueue.JobKey{Queue: c.Job.Queue, Number: c.Job.Number}.Address()
	if change.Record, _, err = ackrules.Admit(known, req, now); err != nil {
		return Change{}, err
	}
	if change.Record.Key != "" {
		change.Record.Delivery = req.Delivery
		if err := json.Unmarshal([]byte(req.Job.Form), &note.Form); err != nil {
			return Change{}, &countersign.MalformedError{Field: "form", Reason: "is not JSON: " + err.Error()}
		}
		note = noteOf(&change.Record, note)
		c.putNote(&change, note, req.Job.Lease.Epoch, now)
	}
	if note.State == jobstep.Done { // the request can have a result that was made of an operator's evidence
		c.putResult(&change, req.Job, now)
	}
	return change, nil
}

// Advance decides a request with evidence. It needs no lease, and comes from an operator if it names no job.
func (c *Call) Advance(req ack.RecordEvidence, now time.Time) (change Change, err error) {
	if change.Record, err = ackrules.Advance(c.Record, req, now); err != nil {
		return Change{}, err
	}
	note, hasNote := c.decodeNote()
	if !hasNote {
		return change, nil
	}
	if change.Record.State == ack.TerminalFailure && c.Job.isRunnableFlow() {
		return Change{}, errGivenUp
	}
	if isFoundByHand := change.Record.Evidence != c.Record.Evidence && req.Job == (ack.JobCall{}); isFoundByHand {
		if err := c.checkEvidence(note.Form, &change.Record); err != nil {
			return Change{}, err
		}
	}
	note.Error = cmp.Or(req.Job.Error, note.Error)
	c.putNote(&change, noteOf(&change.Record, note), 0, now)
	c.putResult(&change, req.Job, now)
	change.EndsDoubt = transitions.IsInDoubt(*c.Record) && !transitions.IsInDoubt(change.Record)
	return change, nil
}

// checkEvidence returns an error unless the evidence that an operator has put into a record can become the call's
// result.
func (c *Call) checkEvidence(form jobstep.Form, record *ack.Record) error {
	if c.Job.isRunnableFlow() {
		return form.CheckForFlow(record.Evidence, record.Terms.Effect == ack.ExternalWithKey)
	}
	return form.Check(record.Evidence)
}

func (c *Call) hasResult() bool { return c.Result.Key != receipt.Key{} }

// decodeNote returns the call's note. A job that was erased, pruned or dropped has none, and gets no result.
func (c *Call) decodeNote() (_ jobstep.Note, exists bool) {
	if len(c.Note.Response) == 0 || c.Note.Key.Occurrence != c.Job.ID || c.Job.IsPruned {
		return jobstep.Note{}, false
	}
	return jobstep.DecodeNote(c.Note.Response), true
}

// noteOf returns the note with the state and the evidence of the record.
func noteOf(record *ack.Record, note jobstep.Note) jobstep.Note {
	switch {
	case transitions.IsInDoubt(*record):
		note.State = jobstep.Open
	case record.State == ack.TerminalFailure:
		note.State = jobstep.GivenUp
	case record.State == ack.Reserved:
		note.State = jobstep.NotDone
	default:
		note.State = jobstep.Done
	}
	if note.State != jobstep.Open { // the next attempt must not inherit it
		note.Error = ""
	}
	if note.State == jobstep.Done && record.Evidence != jobstep.Answered {
		note.Evidence = record.Evidence
	}
	return note
}

// putNote adds the note to a change, unless it is stored like that. epoch is for a new note.
func (c *Call) putNote(change *Change, note jobstep.Note, epoch uint64, now time.Time) {
	text, _ := json.Marshal(note) // its JSON was decoded before
	row := c.Note
	switch {
	case string(row.Response) == string(text):
		return
	case row.Key == receipt.Key{}:
		row = c.newReceipt(jobstep.Call, epoch, text, now)
	default:
		row.Response = text
	}
	change.Receipts = append(change.Receipts, row)
}

// putResult adds the result of a request to a change, unless the call has one.
func (c *Call) putResult(change *Change, job ack.JobCall, now time.Time) {
	if job.Result != "" && !c.hasResult() {
		change.Receipts = append(change.Receipts, c.newReceipt(jobstep.Result, job.Lease.Epoch, []byte(job.Result), now))
		change.AddsResult = true
	}
}

func (c *Call) newReceipt(kind jobstep.Kind, epoch uint64, text []byte, now time.Time) receipt.Receipt {
	_, name, _ := jobstep.ParseCallKey(c.Key)
	effect := receipt.Effect{Key: jobstep.Key(c.Job.Scope, c.Job.ID, kind, name), Epoch: epoch}
	return receiptrules.DecideRecord(nil, now, receipt.RecordEffect{Effect: effect, Response: text}).Receipt
}

// CheckLease returns the queue's error unless the job is claimed under the lease. job is zero if it is missing.
func CheckLease(job queuerules.Item, lease occurrence.Lease) error {
	if job.ID != lease.ID {
		return &occurrence.UnknownOccurrenceError{ID: lease.ID}
	}
	_, err := queuerules.DecideRenew(job, occurrence.RenewLease{Lease: lease}, time.Time{})
	return err
}
