package ops

import (
	"context"

	"github.com/countersign/countersign/ops/internal/decision"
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
