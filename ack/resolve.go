package ack

import (
	"context"
	"crypto/rand"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/repeat"
)

// A Resolution is a person's decision about an effect whose outcome is unknown, or about a message that has used up its attempts. Set
// exactly one of Evidence, Absent, GiveUp and Reopen.
type Resolution struct {
	Record   Record // as the person has seen it. If more has happened since than another look-up, the decision is refused
	Operator string // who decides; the caller must have authenticated them
	Reason   string
	Evidence string // the effect has happened: the id of the evidence
	Absent   bool   // it has not. The message gets another attempt, even after its last one, unless its local transaction is committed
	GiveUp   bool   // nobody knows, or nobody may try again

	// Reopen gives the message all its attempts again, if [Record.CanReopen]. It is handled when it is sent again or
	// replayed. First make sure that nobody has compensated for its failure, or has sent it under another key.
	Reopen bool
}

// Resolve records a person's decision. If a worker has the message, the error is a [*ReservedError]. If the record can't be
// resolved like this, or if it has changed, it is a [*RefusedError].
func Resolve(ctx context.Context, l Ledger, r Resolution) (Record, error) {
	var decisions []Step
	if r.Evidence != "" {
		decisions = append(decisions, Step{Event: Found, Value: r.Evidence})
	}
	if r.Absent {
		decisions = append(decisions, Step{Event: Absent})
	}
	if r.GiveUp {
		decisions = append(decisions, Step{Event: GiveUp, Value: r.Reason})
	}
	if r.Reopen {
		decisions = append(decisions, Step{Event: Reopen})
	}
	if l == nil {
		return Record{}, &countersign.MalformedError{Field: "ledger", Reason: "is nil"}
	}
	if err := countersign.CheckIdentity("operator", r.Operator); err != nil {
		return Record{}, err
	}
	if len(decisions) != 1 {
		return Record{}, &countersign.MalformedError{Field: "resolution", Reason: "needs exactly one of Evidence, Absent, GiveUp and Reopen"}
	}
	known, err := l.GetEvidence(ctx, r.Record.Key)
	if err != nil {
		return Record{}, err
	}
	if seen := r.Record; known.State == seen.State && known.Attempt == seen.Attempt { // it was only looked up again
		r.Record.FencingVersion = known.FencingVersion
	}
	steps := known.stepsOfDecision(decisions[0])
	req := RecordEvidence{Request: rand.Text(), Key: r.Record.Key, FencingVersion: r.Record.FencingVersion, Owner: "operator/" + rand.Text(), Steps: steps, Operator: r.Operator, Reason: r.Reason}
	res, err := repeat.WhileUnknown(ctx, repeats, func() (Recorded, error) { return l.RecordEvidence(ctx, req) })
	return res.Record, err
}

// stepsOfDecision returns the steps that record a person's decision.
func (r Record) stepsOfDecision(decision Step) []Step {
	if decision.Event == Reopen {
		return []Step{decision}
	}
	steps := []Step{{Event: Reserve}}
	if r.needsResponseLost() {
		steps = append(steps, Step{Event: ResponseLost, Value: r.Reason})
	}
	return append(steps, r.closingSteps(decision)...)
}

// needsResponseLost reports whether the record has an open call that [Reserve] alone does not make [EffectIndeterminate]. Only that
// state accepts a decision.
func (r Record) needsResponseLost() bool { return r.hasOpenCall() && r.isKeyRecognised() }

// closingSteps returns a decision, followed by the end of the reservation. A record that the decision gives up keeps its last worker.
func (r Record) closingSteps(decision Step) []Step {
	if decision.Event == GiveUp || decision.Event == Absent && r.isHandedOver() {
		return []Step{decision}
	}
	return []Step{decision, {Event: GiveBack}}
}
