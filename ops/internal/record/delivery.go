package record

import (
	"fmt"
	"regexp"
	"slices"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/ack/rules"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/operating/backlog"
	"github.com/countersign/countersign/ops/internal/wording"
	"github.com/countersign/countersign/ops/model"
)

// stateOf returns the state in which the next worker or operator finds a record. If a worker has died during a call, its outcome is
// unknown, but the record says so only after the next reservation.
func stateOf(r ack.Record) ack.State {
	next, err := rules.Advance(&r, ack.RecordEvidence{Key: r.Key, Owner: "next", Steps: []ack.Step{{Event: ack.Reserve}}}, r.AsOf)
	if err == nil && next.State == ack.EffectIndeterminate {
		return next.State
	}
	return r.State
}

// deliveryNotes say what happens next with a delivery. If its message never comes again, it stays in its state for ever: after the broker
// has given it up, or after somebody has cancelled its job.
var deliveryNotes = map[ack.State]string{
	ack.Received:              "It is handled when the message comes again.",
	ack.Reserved:              "It is handled when the message comes again.",
	ack.PendingEffect:         "Its effect waits for a relay.",
	ack.EffectIndeterminate:   wording.EffectInDoubt + " Ask the other system, and then decide.",
	ack.EffectConfirmed:       "Its effect has happened. The rest, such as the CommitLocally of its contract, is done when the message comes again.",
	ack.AcknowledgmentPending: "Its effect has happened, and everything is stored. Only the broker has not confirmed the acknowledgment, which is harmless.",
	ack.TerminalFailure:       "It is never handled again. If the work is still needed, send a new message with another key.",
}

// DeliveryItem returns the item of a record of the ledger, which is that of a message or of a job's call.
func DeliveryItem(r ack.Record) model.Item {
	i := messageDeliveryItem(r)
	if job, name, isCall := jobstep.ParseCallKey(r.Key); isCall {
		describeCall(&i, r, job, name)
	}
	explainTypeName(&i)
	return i
}

func explainTypeName(i *model.Item) {
	if isTypeName(i.Error) {
		AddNote(i, noteOfTypeName)
	}
}

const (
	noteOfReopening = "It has used up its attempts, and none has had an effect."

	silentNote  = "The message has not come for more than an hour: the broker may have given it up."
	overdueNote = "The message has not come for longer than its contract keeps evidence."
)

// isTypeName matches what is stored of an error whose text is not safe, such as *errors.errorString.
var isTypeName = regexp.MustCompile(`^\*\w+\.\w+$`).MatchString

// hasTypeName also matches such a name at the end of the library's own text.
var hasTypeName = trailingTypeName.MatchString

// messageDeliveryItem returns the item of a record as that of a message.
func messageDeliveryItem(r ack.Record) model.Item {
	i := model.Item{Subject: DeliverySubject(r.Key), State: string(r.State), Since: r.ReceivedAt, Error: r.Reason, Name: GateOf(r.Key), Attempts: r.Attempts}
	state := stateOf(r)
	switch state {
	case ack.EffectIndeterminate:
		i.Actions = []model.Action{model.Found, model.Absent, model.GiveUp}
	case ack.Received, ack.Reserved, ack.PendingEffect:
		i.Actions = []model.Action{model.GiveUp}
		if HasOpenCall(r) && !r.IsReserved() { // a delivery may repeat the call, but none may come
			i.Actions = []model.Action{model.Found, model.Absent, model.GiveUp}
		}
	case ack.EffectConfirmed:
		if backlog.IsStuckDelivery(r) && !r.IsReserved() { // until then, the message is likely to come and do the rest
			i.Actions = []model.Action{model.Dismiss}
		}
	case ack.TerminalFailure:
		if r.CanReopen() {
			i.Actions = []model.Action{model.Retry}
		}
	case ack.Acknowledged:
		i.Since, i.Error = r.AcknowledgedAt, ""
	}
	if i.Note = deliveryNotes[state]; r.IsReserved() && state != ack.EffectIndeterminate && !state.IsFinished() {
		i.Note = "A worker handles it."
	}
	if r.CanReopen() {
		i.Note = noteOfReopening + " To have it handled, retry it, and then send the message again or retry its job."
	}
	if r.IsOverdue() {
		i.HasStoppedComing = true
		AddNote(&i, overdueNote)
	} else if backlog.IsStuckDelivery(r) && !slices.Contains(i.Actions, model.Found) {
		i.HasStoppedComing = true
		AddNote(&i, silentNote)
	}
	if slices.Contains(i.Actions, model.Dismiss) {
		AddNote(&i, "Send it again, or do the rest by hand and then dismiss it.")
	}
	if r.Handoff != "" && (state == ack.TerminalFailure || state == ack.EffectIndeterminate) {
		i.Note += " Its local transaction is committed, and is neither undone nor repeated."
	}
	if i.Actions != nil { // a look-up or a renewed reservation changes nothing that matters for the decision
		i.Seen = Mark(string(r.State), r.Attempt)
	}
	return i
}

// HasOpenCall reports whether a call to another system has no answer.
func HasOpenCall(r ack.Record) bool {
	return r.Unanswered && (r.Terms.Effect == ack.ExternalWithKey || r.Terms.Effect == ack.ExternalWithoutLookup)
}

// refusals say why a delivery was refused, and what helps.
var refusals = map[ack.Refusal]string{
	ack.Conflict: "Another message has the same key. If this one is needed, send it again with a key of its own.",
	ack.RetentionGap: "It is so old that the record of an earlier delivery can have been deleted. Check by hand whether it was handled. " +
		"If it is new, the clock may have been ahead: run countersign verify.",
	ack.Malformed:        "Nobody can handle it as it is.",
	ack.OtherVersion:     "Its record has a fingerprint of a version that the worker doesn't know.",
	ack.OtherPublication: "Its position in the broker belongs to another message.",
	ack.OtherKey:         "It has a record under the key that it had before.",
	ack.Exhausted:        "It has used up its attempts or deliveries without being handled. If it is needed, fix the cause and send it again.",
}

// RefusedItem returns the item of a delivery that the ledger has refused.
func RefusedItem(d ack.RefusedDelivery) model.Item {
	return model.Item{
		Subject: DeliverySubject(d.Key), Title: string(d.Refusal) + " " + d.Delivery, State: StateRefused, Since: d.FirstAt, Error: d.Reason, Note: refusals[d.Refusal],
		Name: GateOf(d.Key), Attempts: d.Count,
	}
}

// checkDelivery removes the actions that don't help a job in the state of its delivery, and says why.
func checkDelivery(i *model.Item, r ack.Record) {
	delivery := DeliverySubject(r.Key)
	useless := model.Cancel
	switch state := stateOf(r); {
	case i.Actions == nil: // the job has ended
		return
	case state == ack.EffectIndeterminate:
		i.Actions = nil
		i.Note = fmt.Sprintf("%s First resolve %s.", wording.EffectInDoubt, delivery)
		return
	case r.CanReopen():
		useless = model.Retry
		i.Note = fmt.Sprintf("Its gate has used up its attempts, so a retry of the job alone can't help. First retry %s.", delivery)
	case state == ack.TerminalFailure:
		useless = model.Retry
		i.Note = fmt.Sprintf("A retry can't help, because %s was given up. If the work is still needed, record a new job with another id.", delivery)
	case HasOpenCall(r) || state != ack.Received && state != ack.Reserved:
		i.Note = fmt.Sprintf("Cancelling the job does not undo its effect: see %s.", delivery)
	default:
		return
	}
	i.Actions = slices.DeleteFunc(i.Actions, func(a model.Action) bool { return a == useless })
}
