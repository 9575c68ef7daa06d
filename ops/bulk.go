package ops

import (
	"cmp"
	"context"
	"errors"

	"github.com/countersign/countersign"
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
