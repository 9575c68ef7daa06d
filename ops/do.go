package ops

import (
	"cmp"
	"context"
	"fmt"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/ops/internal/bulk"
	"github.com/countersign/countersign/ops/internal/decision"
	"github.com/countersign/countersign/ops/internal/record"
	"github.com/countersign/countersign/ops/model"
	"github.com/countersign/countersign/store"
)

// A Decision is what an operator wants to be done. See [model.Decision] for the fields.
type Decision = model.Decision

// Do carries out a decision, and returns how the record is after that. If the store refuses it, the error matches
// [countersign.ErrRefused], or one of the other kinds if it can succeed later. If the record is not as it was seen, the error is a
// [*ChangedError]. [Cancel] is refused for a flow, because it would undo nothing: choose [Undo] or [Abort].
//
// [Retry] on a flow also retries each held flow that it waits for, at any depth, even if a worker is replaying that
// one. [Item].Retried says how many flows were retried. Each takes a transaction, so after an error, call Do again. A
// flow that has failed never runs again.
func Do(ctx context.Context, db store.Backend, d Decision) (Item, error) {
	if err := check(ctx, db); err != nil {
		return Item{}, err
	}
	return decision.Do(ctx, storeOf(db), d)
}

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

// ReplayError says why [Replay] has marked no dead letter of a delivery, why [Withdraw] has taken no mark back, or why [Erase] must
// wait for a replay. Nothing was done. It matches [countersign.ErrRefused].
//
// Some obstacles show only when the consumer takes the letter, such as a source that can't decode it. The mark then ends, and the
// Error of the delivery's [Item] says why.
type ReplayError struct {
	Subject countersign.Subject

	// Why is one of these words. A later release can add others.
	//
	//   - "conflict": another message has its key.
	//   - "retention_gap": it is older than the answers that are kept, so it may have been handled.
	//   - "malformed": its key or its time of publication can't be stored.
	//   - "in_doubt": nobody knows yet whether the call of its gate has happened. Resolve that first.
	//   - "given_up": its gate has given the message up, and the record can't be reopened.
	//   - "incomplete": its body is not completely stored, so its broker still has it.
	//   - "still_delivered": it is provisional, and its broker has delivered it within the last hour.
	//   - "no_letter": the store has no body. The broker's dead-letter destination may have it.
	//   - "handled": its message was handled already.
	//   - "marked": it is marked already.
	//   - "not_marked", for Withdraw: it has no mark.
	//   - "running", for Withdraw and Erase: a consumer has taken the mark.
	Why string
}

func (e *ReplayError) Error() string {
	return fmt.Sprintf("ops: nothing was done with %.1000s, because %s", string(e.Subject), cmp.Or(deadletter.Obstacle(e.Why).Cause(), e.Why))
}

// Is reports whether target is the error's kind.
func (e *ReplayError) Is(target error) bool { return target == countersign.ErrRefused }
