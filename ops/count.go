package ops

import (
	"context"

	"github.com/countersign/countersign/ops/internal/count"
	"github.com/countersign/countersign/ops/model"
	"github.com/countersign/countersign/store"
)

// A StateCount says how many records [List] has for one State of a [Filter]. See [model.StateCount] for the fields.
type StateCount = model.StateCount

// Count returns how many records of a kind are in each state. Of the filter, it uses all but State, Limit, After and Newest.
//
// The first count is that of the empty state, which is the only one if the filter has no kind.
// States overlap as their lists do: "waiting" is the sum of "abandoned" and the reasons for which jobs wait.
// Completed, cancelled and failed jobs are not counted, nor are the states that the store can't tell apart. Large numbers are cut, as in
// [Status]. With an Error or a time, it looks at about 1,000 records of each state that has any.
func Count(ctx context.Context, db store.Backend, f Filter) ([]StateCount, error) {
	if err := check(ctx, db); err != nil {
		return nil, err
	}
	return count.ByState(ctx, storeOf(db), f)
}
