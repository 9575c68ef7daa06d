package ops

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/internal/operating/selection"
	"github.com/countersign/countersign/internal/port/inspect"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
)

// An Outcome says how far [DoAll] has come. At the end, each of the Total records is in Done, Changed or Refused.
type Outcome struct {
	Total int `json:"total"` // different records
	Done  int `json:"done"`

	// Changed are the records that are not as they were in the preview, or that are gone. They were not touched.
	Changed []countersign.Subject `json:"changed,omitempty"`

	// Refused are the records that don't offer the action, or for which the store has refused it. Their Error says why.
	Refused []Item `json:"refused,omitempty"`

	// Risked are the flows among Done that [Retry] or [Run] has tried again in spite of their [Item].OldStep. Their Note says so.
	Risked []Item `json:"risked,omitempty"`
}

// DoAll carries out one decision for many records, one after another and each in a transaction of its own. The Subject and the Seen of d
// are not used.
//
// The items are the preview: take them from [List] or [Search], and show them first. Each needs its Subject and its Seen. DoAll reads
// each record again just before its turn, and leaves it alone if it has changed or does not offer the action. A job whose item has a Wait
// has also changed if it now waits for another reason. DoAll touches no other record, and none twice, so it ends although retried records
// fail again.
//
// A record that was retrying has not changed just because it has failed again: see [Decision].Seen. If its next attempt is due or under
// way, [Run] is refused with that reason.
//
// progress is called after each record, and can be nil. It must not change the slices of its argument.
//
// A decision that is wrong for every record is a [*countersign.MalformedError], and nothing is done. After any other error, the outcome
// has what was done until then. You can call DoAll again with the same items: those that were done count as changed or refused.
// Only [Run] is done again, for a record that has failed once more.
func DoAll(ctx context.Context, db store.Backend, d Decision, items []Item, progress func(Outcome)) (Outcome, error) {
	items = distinct(items)
	outcome := Outcome{Total: len(items)}
	if err := cmp.Or(check(ctx, db), d.checkForAll(len(items))); err != nil {
		return outcome, err
	}
	l, err := newLook(ctx, db)
	if err != nil {
		return outcome, err
	}
	for _, seen := range items {
		item, err := l.doOne(ctx, d, seen)
		_, isChanged := errors.AsType[*ChangedError](err)
		_, isUnknown := errors.AsType[*UnknownSubjectError](err)
		switch {
		case err == nil:
			outcome.Done++
			if item.OldStep.Name != "" && (d.Action == Retry || d.Action == Run) {
				outcome.Risked = append(outcome.Risked, item)
			}
		case isChanged || isUnknown:
			outcome.Changed = append(outcome.Changed, seen.Subject)
		case isRefusal(err):
			item.Subject = seen.Subject
			item.Error = err.Error()
			outcome.Refused = append(outcome.Refused, item)
		default:
			return outcome, err
		}
		if progress != nil {
			progress(outcome)
		}
	}
	return outcome, nil
}

// distinct returns the first item of each subject.
func distinct(items []Item) []Item {
	seen := make(map[countersign.Subject]bool, len(items))
	return slices.DeleteFunc(slices.Clone(items), func(i Item) bool {
		isRepeated := seen[i.Subject]
		seen[i.Subject] = true
		return isRepeated
	})
}

// checkForAll returns what would be wrong with the decision for each of n records.
func (d Decision) checkForAll(n int) error {
	isKnown := false
	for _, ofKind := range acts {
		isKnown = isKnown || ofKind[d.Action] != nil
	}
	switch {
	case !isKnown:
		return &countersign.MalformedError{Field: "action", Reason: fmt.Sprintf("%.40q is unknown", string(d.Action))}
	case d.Reason == "":
		return errNoReason
	case d.Action == Found && n > 1:
		return &countersign.MalformedError{Field: "action", Reason: "needs the evidence of each delivery: decide about them one by one"}
	case d.Action == Found && d.Evidence == "":
		return errNoEvidence
	}
	return cmp.Or(countersign.CheckIdentity("operator", d.Operator), countersign.CheckText("reason", d.Reason, occurrence.MaxErrorBytes), d.checkOutcome())
}

// isRefusal reports whether an error is about one record, so that others can still be done.
func isRefusal(err error) bool {
	_, isPending := errors.AsType[*durable.PendingEffectsError](err)
	_, isReserved := errors.AsType[*ack.ReservedError](err)
	return isPending || isReserved || errors.Is(err, countersign.ErrRefused) || errors.Is(err, countersign.ErrConflict)
}

// A notOfferedError says why a record does not offer an action.
type notOfferedError struct {
	action Action
	item   Item
}

func (e *notOfferedError) Error() string {
	if e.action == Cancel && slices.Contains(e.item.Actions, Abort) {
		return "It is a flow: undo it, or abort it to undo nothing."
	}
	return cmp.Or(e.item.Note, fmt.Sprintf("It is %s, and does not offer %s.", e.item.State, e.action))
}

func (e *notOfferedError) Is(target error) bool { return target == countersign.ErrRefused }

// doOne carries out a decision about a record that was seen. It returns the record as it was before.
func (l *look) doOne(ctx context.Context, d Decision, seen Item) (Item, error) {
	if err := l.locate(ctx, seen); err != nil {
		return seen, err
	}
	now, err := l.read(ctx, seen.Subject)
	switch {
	case err != nil:
		return seen, err
	case d.Action == Run && hasNoDelayLeft(seen, now, l.now):
		return now, &notOfferedError{Run, Item{Note: "Its next attempt is due or under way already, so there is no delay to end."}}
	case hasChanged(d.Action, seen, now):
		return now, &ChangedError{Subject: seen.Subject}
	case !slices.Contains(now.Actions, d.Action) && d.Action != GiveOutcome && d.Action != Dismiss: // only the history knows about these
		return now, &notOfferedError{d.Action, now}
	}
	d.Subject = seen.Subject
	d.Seen = now.Seen
	return now, l.do(ctx, d, nil)
}

// hasChanged reports whether a record is no longer what the operator has chosen.
func hasChanged(action Action, seen, now Item) bool {
	hasOtherState := now.Seen == "" && seen.State != "" && now.State != seen.State
	return !selection.IsAsSeen(string(action), seen.Seen, now.Seen) || hasOtherState || hasOtherWait(jobwait.Wait(seen.Wait), jobwait.Wait(now.Wait))
}

// hasNoDelayLeft reports whether a record that was seen in the delay after a failure has come to its next attempt, and is otherwise the same.
func hasNoDelayLeft(seen, now Item, at time.Time) bool {
	if seen.Seen == seenOfDelayedEffect() {
		return now.State == statePending && now.Attempts > 0 && now.Wait == ""
	}
	isRunning := now.State == string(occurrence.InProgress)
	isDue := now.Wait == string(jobwait.Retrying) && !now.Due.After(at)
	return (isRunning || isDue) && selection.IsAsSeen(string(Run), seen.Seen, now.Seen)
}

// hasOtherWait ignores what only other jobs have changed, because the action itself does that: when it cancels the first job of an
// order key, the second one moves up. A rate limit comes and goes with each job that begins.
func hasOtherWait(seen, now jobwait.Wait) bool {
	isReady := func(w jobwait.Wait) bool { return w == jobwait.Due || w == jobwait.RateLimited }
	if seen == "" || seen == jobwait.Ordered || (isReady(seen) && isReady(now)) {
		return false
	}
	return now != seen
}

// locate finds the queue of a job that [List] has returned, without a search in all queues. Its id is a hash of what the item shows.
func (l *look) locate(ctx context.Context, i Item) error {
	idempotencyID, isJob := strings.CutPrefix(i.Title, inspect.Label(i.Name)+" ")
	if !isJob {
		return nil
	}
	scopes, err := l.scopes(ctx)
	for _, scope := range scopes {
		if scope.Namespace != i.Tenant {
			continue
		}
		id := occurrence.ID(scope, i.Name, idempotencyID)
		if jobSubject(id) == i.Subject {
			l.places[id] = occurrence.ReadOccurrence{Scope: scope, ID: id}
		}
	}
	return err
}
