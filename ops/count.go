package ops

import (
	"context"

	"github.com/countersign/countersign/store"
)

// A StateCount says how many records [List] has for one State of a [Filter].
type StateCount struct {
	State   string `json:"state"`
	Count   int    `json:"count"`
	AtLeast bool   `json:"at_least,omitzero"` // there can be more than were counted
}

// Count returns how many records of a kind are in each state. Of the filter, it uses all but State, Limit, After and Newest.
//
// The first count is that of the empty state, which is the only one if the filter has no kind. The others are in the order of [States].
// States overlap as their lists do: "waiting" is the sum of the reasons for which jobs wait. Completed, cancelled and failed jobs are not
// counted, nor are the states that the store can't tell apart. Large numbers are cut, as in [Status]. With an Error or a time, it looks
// at about 1,000 records of each state that has any.
func Count(ctx context.Context, db store.Backend, f Filter) ([]StateCount, error) {
	ctx, l, err := beginList(ctx, db, &f)
	if err != nil {
		return nil, err
	}
	narrow := f
	f = Filter{Kind: f.Kind, Name: f.Name, Tenant: f.Tenant, Trigger: f.Trigger}
	sums := tally{}
	states := countedStates(f.Kind)
	for _, k := range listers {
		if f.Kind != "" && f.Kind != k.kind {
			continue
		}
		if f.Tenant != "" && !k.hasTenant {
			sums.begin(states...)
			continue
		}
		if err := k.count(ctx, l, f, sums); err != nil {
			return nil, err
		}
	}
	var counts []StateCount
	for _, state := range states {
		sum, isCounted := sums[state]
		if !isCounted {
			continue
		}
		if sum.Count > 0 && (narrow.Error != "" || !narrow.Since.IsZero() || !narrow.Until.IsZero()) {
			if sum, err = l.countMatches(ctx, narrow, state); err != nil {
				return nil, err
			}
		}
		counts = append(counts, sum)
	}
	return counts, nil
}
