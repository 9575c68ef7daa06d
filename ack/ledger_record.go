package ack

import (
	"fmt"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/valid"
)

// RecordEvidence is the request of [Ledger.RecordEvidence].
type RecordEvidence struct {
	Request string // a new id; repetitions of the request have the same one

	Key            string
	Owner          string // who has reserved the message
	FencingVersion uint64 // of that reservation
	Steps          []Step // 1 to 16

	Operator string // who has decided that by hand, if anybody
	Reason   string // what they have said

	// Job is set by the call of a flow. Leave it zero.
	Job JobCall `json:",omitzero"`
}

const maxSteps = 16 // of a request

// A Step is what has happened.
type Step struct {
	Event       Event
	Value       string // what the event names: see there
	ProviderKey string // of an attempt
}

// Check returns the first error in the request: a [*countersign.MalformedError], a [*countersign.LimitError], or a
// [*RefusedError] if there is no evidence.
func (r RecordEvidence) Check() error {
	if err := countersign.CheckIdentity("key", r.Key); err != nil {
		return err
	}
	if err := valid.Integer("fencing version", r.FencingVersion); err != nil {
		return err
	}
	if err := r.Job.check(r.Key); err != nil {
		return err
	}
	for _, text := range []struct {
		field, text string
		limit       int
	}{{"request", r.Request, countersign.MaxIdentityBytes}, {"owner", r.Owner, countersign.MaxIdentityBytes}, {"operator", r.Operator, countersign.MaxIdentityBytes}, {"reason", r.Reason, MaxReasonBytes}} {
		if err := valid.Text(text.field, text.text, text.limit); err != nil {
			return err
		}
	}
	if n := len(r.Steps); n == 0 || n > maxSteps {
		return &countersign.MalformedError{Field: "steps", Reason: fmt.Sprintf("are %d; there must be 1 to %d", n, maxSteps)}
	}
	for _, s := range r.Steps {
		if err := s.check(r); err != nil {
			return err
		}
	}
	return nil
}

func (s Step) check(r RecordEvidence) error {
	value, known := values[s.Event]
	switch {
	case !known:
		return &countersign.MalformedError{Field: "event", Reason: fmt.Sprintf("%.40q is unknown", string(s.Event))}
	case r.Owner == "" && s.Event != GiveUp:
		return &countersign.MalformedError{Field: "owner", Reason: "is missing"}
	case value == "":
		return nil
	case value == evidenceValue && s.Value == "":
		return &RefusedError{Key: r.Key, Event: s.Event, Reason: NoEvidence}
	case value == deliveryValue:
		return valid.Text(value, s.Value, countersign.MaxIdentityBytes)
	case value == reasonValue:
		return valid.Text(value, s.Value, MaxReasonBytes)
	}
	if err := valid.Text("provider key", s.ProviderKey, countersign.MaxIdentityBytes); err != nil {
		return err
	}
	return countersign.CheckIdentity(value, s.Value)
}

// Recorded is the result of [Ledger.RecordEvidence].
type Recorded struct {
	Record Record

	// Settlement tells whether the transaction has committed. It is nil if the store has committed it, and set if the
	// request was part of the caller's transaction.
	Settlement *countersign.Settlement
}
