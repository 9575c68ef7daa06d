package console

import (
	"context"
	"encoding/json"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/ops"
)

// A double click sends a form twice, and the browser shows only the second answer. By then the first request has
// changed the record. The console keeps nothing between requests, so it recognises the first request by its act in the
// audit log.

// doubleClickWithin is how old that act can be. An operator who sends the form again later, after going back, wants
// another attempt, and must learn that there was none.
const doubleClickWithin = 10 * time.Second

// loggedAs returns the name that the audit log has for an action on a record.
func loggedAs(action ops.Action, subject countersign.Subject) string {
	switch {
	case action == ops.Abort:
		return string(ops.Cancel)
	case action == ops.Dismiss && recordOf(subject).Kind == countersign.DeliverySubject:
		return string(ack.Acknowledging)
	case action == ops.Retry && recordOf(subject).Kind == countersign.DeliverySubject:
		return string(ack.Reopen)
	}
	return string(action)
}

// hasJustDone reports whether the operator has carried out this very decision a moment ago. known is the time until
// which their form knew all acts on the record. After an error of the store, the answer is false.
func (s operatorStore) hasJustDone(ctx context.Context, d ops.Decision, seen ops.Item, known time.Time) bool {
	first := s.whoWasFirst(ctx, d.Action, known, seen)
	if len(first) == 0 {
		return false
	}
	act := first[0]
	if act.Operator != s.operator.Name || act.Action != loggedAs(d.Action, seen.Subject) || !hasReason(act, d.Reason) {
		return false
	}
	now, err := s.now(ctx)
	if err != nil || now.Sub(act.At) > doubleClickWithin {
		return false
	}
	switch d.Action { // the act has no values, and the operator can have gone back to correct one
	case ops.Found:
		return s.hasEvidence(ctx, seen.Subject, d.Evidence)
	case ops.GiveOutcome:
		return s.hasOutcome(ctx, seen.Subject, d)
	default:
		return true
	}
}

// hasReason reports whether an act has the reason that was typed. Some acts add details in parentheses.
func hasReason(act ops.Act, reason string) bool {
	return act.Reason == reason || strings.HasPrefix(act.Reason, reason+" (")
}

func (s operatorStore) hasEvidence(ctx context.Context, delivery countersign.Subject, evidence string) bool {
	ctx, cancel := context.WithTimeout(ctx, s.timeout)
	defer cancel()
	_, names, err := delivery.Parse()
	if err != nil {
		return false
	}
	stored, err := s.db.GetEvidence(ctx, names[0])
	return err == nil && stored.Evidence == evidence
}

// hasOutcome reports whether the operator has given the step of a decision that decision's outcome.
func (s operatorStore) hasOutcome(ctx context.Context, flow countersign.Subject, d ops.Decision) bool {
	ctx, cancel := context.WithTimeout(ctx, s.timeout)
	defer cancel()
	story, err := ops.Show(ctx, s.shown, flow, ops.ShowOptions{Payloads: true}) // no page gets this story
	return err == nil && slices.ContainsFunc(story.Entries, func(e ops.Entry) bool {
		isStep := e.StepLabel == d.Step || strings.HasPrefix(e.StepLabel, d.Step+" (round ")
		return isStep && e.Subject == flow && e.By == s.operator.Name && e.Error == d.Failure && isSameJSON(e.Payload, d.Result)
	})
}

// isSameJSON reports whether two texts differ at most in their layout. Both can be empty.
func isSameJSON(stored []byte, typed string) bool {
	decode := func(text string) (value any) {
		decoder := json.NewDecoder(strings.NewReader(text))
		decoder.UseNumber()
		_ = decoder.Decode(&value) // an empty text gives nil
		return value
	}
	return reflect.DeepEqual(decode(string(stored)), decode(typed))
}
