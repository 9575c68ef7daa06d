package ops

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/ack/rules"
	"github.com/countersign/countersign/internal/digest"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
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
	ack.EffectIndeterminate:   "Nobody knows whether its effect has happened. Ask the other system, and then decide.",
	ack.EffectConfirmed:       "Its effect has happened. The rest, such as the CommitLocally of its contract, is done when the message comes again.",
	ack.AcknowledgmentPending: "Its effect has happened, and everything is stored. Only the broker has not confirmed the acknowledgment, which is harmless.",
	ack.TerminalFailure:       "It is never handled again. If the work is still needed, send a new message with another key.",
}

func deliveryItem(r ack.Record) Item {
	i := Item{Subject: countersign.NewSubject(countersign.DeliverySubject, r.Key), State: string(r.State), Since: r.ReceivedAt, Error: r.Reason}
	state := stateOf(r)
	switch state {
	case ack.EffectIndeterminate:
		i.Actions = []Action{Found, Absent, GiveUp}
	case ack.Received, ack.Reserved, ack.PendingEffect:
		i.Actions = []Action{GiveUp}
		if hasOpenCall(r) && !r.IsReserved() { // a delivery may repeat the call, but none may come
			i.Actions = []Action{Found, Absent, GiveUp}
		}
	case ack.Acknowledged:
		i.Since, i.Error = r.AcknowledgedAt, ""
	}
	if i.Note = deliveryNotes[state]; r.IsReserved() && state != ack.EffectIndeterminate && !state.IsFinished() {
		i.Note = "A worker handles it."
	}
	if r.IsOverdue() {
		i.Note += " The message has not come for longer than its contract keeps evidence."
	}
	if r.Handoff != "" && (state == ack.TerminalFailure || state == ack.EffectIndeterminate) {
		i.Note += " Its local transaction is committed, and is neither undone nor repeated."
	}
	if i.Actions != nil { // a look-up or a renewed reservation changes nothing that matters for the decision
		i.Seen = digest.Of("countersign/seen/v1", string(r.State), r.Attempt)[:8]
	}
	return i
}

// hasOpenCall reports whether a call to another system has no answer.
func hasOpenCall(r ack.Record) bool {
	return r.Unanswered && (r.Terms.Effect == ack.ExternalWithKey || r.Terms.Effect == ack.ExternalWithoutLookup)
}

// overdueDeliveries lists the unfinished deliveries whose messages have stopped coming.
func overdueDeliveries(db store.Backend) part {
	return part{"delivery/overdue", func(ctx context.Context, after string, limit int) (items []Item, next string, err error) {
		page, err := db.ListEvidence(ctx, ack.ListEvidence{Overdue: true, After: after, Limit: limit})
		for _, r := range page.Records {
			if r.IsOverdue() { // a ledger that doesn't know the filter returns all records
				items = append(items, deliveryItem(r))
			}
		}
		return items, page.Next, err
	}}
}

// jobOf returns the id of the job that a delivery with this key is about, if its gate has it from [ack.Jobs]. Otherwise it is any text.
func jobOf(key string) string {
	_, id, _ := strings.Cut(key, ":")
	return id
}

// jobItems returns jobs as they are now, with what is known about their deliveries.
func jobItems(ctx context.Context, db store.Backend, jobs []occurrence.Occurrence) ([]Item, error) {
	if len(jobs) == 0 {
		return nil, nil
	}
	var ids []string
	for _, o := range jobs {
		ids = append(ids, o.ID)
	}
	deliveries, err := db.FindEvidence(ctx, ids)
	var items []Item
	for _, o := range jobs {
		i := jobItem(o)
		for _, r := range deliveries {
			if jobOf(r.Key) == o.ID {
				i.checkDelivery(r)
			}
		}
		items = append(items, i)
	}
	return items, err
}

// checkDelivery removes the actions that don't help a job in the state of its delivery, and says why.
func (i *Item) checkDelivery(r ack.Record) {
	delivery := countersign.NewSubject(countersign.DeliverySubject, r.Key)
	useless := Cancel
	switch state := stateOf(r); {
	case i.Actions == nil: // the job has ended
		return
	case state == ack.EffectIndeterminate:
		i.Actions = nil
		i.Note = fmt.Sprintf("Nobody knows whether its effect has happened. First resolve %s.", delivery)
		return
	case state == ack.TerminalFailure:
		useless = Retry
		i.Note = fmt.Sprintf("A retry can't help, because %s was given up. If the work is still needed, record a new job with another id.", delivery)
	case hasOpenCall(r) || state != ack.Received && state != ack.Reserved:
		i.Note = fmt.Sprintf("Cancelling the job does not undo its effect: see %s.", delivery)
	default:
		return
	}
	i.Actions = slices.DeleteFunc(i.Actions, func(a Action) bool { return a == useless })
}
