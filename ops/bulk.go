package ops

import (
	"context"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ops/internal/bulk"
	"github.com/countersign/countersign/ops/internal/record"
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

	// Risked are the flows among Done that [Retry] or [Run] has tried again in spite of their [Item].OldStep
	// or OldDescendants. Their Note says so.
	Risked []Item `json:"risked,omitempty"`
}

// DoAll carries out one decision for many records, one after another and each in a transaction of its own. The Subject and the Seen of d
// are not used.
//
// The items are the preview: take them from [List] or [Search], and show them first. Each needs its Subject and its Seen. DoAll reads
// each record again just before its turn, and leaves it alone if it has changed or does not offer the action. A job whose item has a Wait
// has also changed if it now waits for another reason. DoAll touches no other record, and none twice, so it ends although retried records
// fail again. Only [Retry] reaches further, to the held flows that a flow waits for: see [Do].
//
// DoAll keeps the order of the items, and [List] has failed records in the order of their failures. To retry the
// records of one key in that key's order, sort them first: see [Item].OrderKey. Only [Replay] has an order of its
// own, and takes the oldest dead letter first.
//
// A record that was retrying has not changed just because it has failed again: see [Decision].Seen. If its next attempt is due or under
// way, [Run] is refused with that reason. [Skip] takes only parked outbox messages: use [Do] for one that is retrying.
//
// progress is called after each record, and can be nil. It must not change the slices of its argument.
//
// A decision that is wrong for every record is a [*countersign.MalformedError], and nothing is done. After any other error, the outcome
// has what was done until then. You can call DoAll again with the same items: those that were done count as changed or refused.
// Only [Run] is done again, for a record that has failed once more.
func DoAll(ctx context.Context, db store.Backend, d Decision, items []Item, progress func(Outcome)) (Outcome, error) {
	distinct := record.Distinct(items)
	outcome := Outcome{Total: len(distinct)}
	if err := check(ctx, db); err != nil {
		return outcome, err
	}
	err := bulk.Run(ctx, storeOf(db), d, distinct, func(result bulk.Result, i Item) {
		outcome.add(result, i)
		if progress != nil {
			progress(outcome)
		}
	})
	return outcome, err
}

func (o *Outcome) add(result bulk.Result, i Item) {
	switch result {
	case bulk.Done:
		o.Done++
	case bulk.Risked:
		o.Done++
		o.Risked = append(o.Risked, i)
	case bulk.Changed:
		o.Changed = append(o.Changed, i.Subject)
	case bulk.Refused:
		o.Refused = append(o.Refused, i)
	}
}
