package ops

import (
	"context"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ops/internal/decision"
	"github.com/countersign/countersign/store"
)

// A Decision is what an operator wants to be done.
type Decision struct {
	Action   Action
	Subject  countersign.Subject
	Operator string // who decides; the caller must have authenticated them
	Reason   string // required

	// Seen is that of the [Item] that the operator has looked at. It is required to skip an event of a partition and to decide about a delivery,
	// because these can change at any time. For a job or an effect, and for [Replay] and [Withdraw], it is optional.
	//
	// A job or an effect that was retrying is still as it was seen after further failures: for [Run] whatever their errors are, and for
	// [Cancel], [Undo] and [Abort] if its error is in the same group and no attempt is under way. A stored step, a sleep or a
	// postponement is always a change.
	Seen string

	Evidence string // for [Found]: the id under which the other system knows the effect
	DryRun   bool   // do everything in a transaction, and roll it back

	// These are for [GiveOutcome]. Step is the name of a step: see [Story].OpenSteps. It gets either a result or a final error, which
	// says that it has had no effect. With neither, the decision says that the undo of the step was done by hand.
	Step    string
	Result  string // as JSON
	Failure string // the name that flow.NewError has got, so that errors.Is finds it in the handler
	Round   int    // that of the [OpenStep]. The outcome is refused if the flow is in another round. 0 is whatever round it is in

	// These are for [Signal]. The store does not know the type of a signal, so a value that does not fit holds the flow when it takes it.
	Signal string // the name that flow.NewSignal has got
	Value  string // as JSON, of at most 1 MiB. It is not in the audit log
	// SignalID is optional. If the flow has got this signal with the id before, nothing is sent and there is no error, even if the flow
	// has changed or ended since: see [Item].IsDuplicate. [DoAll] requires it for several flows.
	SignalID string
}

// Do carries out a decision, and returns how the record is after that. If the store refuses it, the error matches
// [countersign.ErrRefused], or one of the other kinds if it can succeed later. If the record is not as it was seen, the error is a
// [*ChangedError]. [Cancel] is refused for a flow, because it would undo nothing: choose [Undo] or [Abort].
func Do(ctx context.Context, db store.Backend, d Decision) (Item, error) {
	if err := check(ctx, db); err != nil {
		return Item{}, err
	}
	item, err := decision.Do(ctx, storeOf(db), privateDecision(d))
	return publicItem(item), err
}
