package ack

import (
	"cmp"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/jsonvalue"
	"github.com/countersign/countersign/internal/valid"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
)

// A JobCall ties a request to the flow that makes a call. The store changes the record and the flow's steps in one
// transaction.
//
// An [AdmitDelivery] is refused with the queue's error unless the job is claimed under the lease. Evidence is also stored after the
// lease was lost, and wakes the job if it waits for it.
type JobCall struct {
	Scope countersign.Scope
	Lease occurrence.Lease

	// These are for an AdmitDelivery.
	ProviderKey string
	Form        string        // JSON that says which evidence of an operator can become the result
	Wait        time.Duration // releases the job: for this long if the call is still in doubt, and otherwise without a delay

	// Result becomes the step's outcome if the call has happened. It is JSON of at most occurrence.MaxPayloadBytes. It
	// comes with a RecordEvidence, or with an AdmitDelivery after an operator has confirmed the call.
	Result string

	// Error is for a RecordEvidence that leaves the call in doubt: what its function has returned, in at most occurrence.MaxErrorBytes.
	// The store keeps it with the job's steps until the doubt ends.
	Error string
}

func (c JobCall) check(key string) error {
	if c == (JobCall{}) {
		return nil
	}
	job, name, _ := jobstep.ParseCallKey(key)
	if job == "" || job != c.Lease.ID {
		return &countersign.MalformedError{Field: "key", Reason: "is not that of a call of the job"}
	}
	if err := c.Scope.Check(); err != nil {
		return err
	}
	if err := valid.Text("provider key", c.ProviderKey, countersign.MaxIdentityBytes); err != nil {
		return err
	}
	if err := valid.Text("error", c.Error, occurrence.MaxErrorBytes); err != nil {
		return err
	}
	if err := valid.Text("form", c.Form, receipt.MaxResponseBytes/2); err != nil {
		return err
	}
	if err := checkCallResult(c.Result); err != nil {
		return err
	}
	if err := jobstep.Key(c.Scope, job, jobstep.Result, name).Check(); err != nil {
		return err
	}
	switch {
	case c.Lease.Number == 0:
		return &countersign.MalformedError{Field: "job's number", Reason: "is 0"}
	case c.Wait < 0:
		return &countersign.MalformedError{Field: "wait", Reason: "is negative"}
	}
	return cmp.Or(
		valid.Integer("epoch", c.Lease.Epoch),
		valid.Integer("job's number", c.Lease.Number),
		countersign.CheckIdentity("worker", c.Lease.Worker),
	)
}

func checkCallResult(result string) error {
	switch {
	case result == "":
		return nil
	case len(result) > occurrence.MaxPayloadBytes:
		return &countersign.LimitError{Field: "response", Unit: "bytes", Limit: occurrence.MaxPayloadBytes, Actual: int64(len(result))}
	}
	if err := jsonvalue.Check([]byte(result), jsonvalue.Limits{Depth: receipt.MaxResponseBytes}); err != nil {
		return &countersign.MalformedError{Field: "response", Reason: "is not JSON: " + err.Error()}
	}
	return nil
}
