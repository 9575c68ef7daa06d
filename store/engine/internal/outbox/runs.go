package outbox

import (
	"context"

	ownerrules "github.com/countersign/countersign/durable/rules"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/ownerrows"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// A run is a settlement with several results. These are nearly always the owner's first queued effects. So one
// range of the index has them, which costs much less than a look-up for each.
const shortestRun = 4

func (r *relayRequest) isRun() bool { return len(r.results()) >= shortestRun }

// touch returns the records that are looked up together with the owner's lock. A relay's receipt has the id of its effect.
//
// A queued effect has no receipt, so its id is taken only if a user has given it to the receipt of another effect. An
// optimistic run does not look for that. Then the insert fails, and the driver repeats the transaction, which does look.
func (r *relayRequest) touch() ownerrules.Touch {
	touch := ownerrules.Touch{Owner: r.owner, Effects: r.others(), Receipts: r.others()}
	if r.isRun() && r.isOptimistic {
		return touch
	}
	for _, res := range r.results() {
		touch.Receipts = append(touch.Receipts, res.EffectID)
		if !r.isRun() {
			touch.Effects = append(touch.Effects, res.EffectID)
		}
	}
	return touch
}

// findRuns returns the read for the effects of the runs. The owners must be locked.
func findRuns(b *ownerrows.Batch, requests []*relayRequest) *table.Read[schema.EffectRow] {
	runs := table.Find(queuedEffects)
	for _, r := range requests {
		o := b.Owners[r.owner]
		if r.isRun() && o.Slice.Head != nil && o.Closed != schema.OwnerErased {
			runs.Add(schema.EffectRow{Owner: o.Key, Phase: schema.EffectQueued})
			runs.Limit = max(runs.Limit, len(r.results()))
		}
	}
	return runs
}

// takeRuns puts what findRuns has found into the slices. It looks up the effects that are missing, and their receipts.
func takeRuns(ctx context.Context, tx driver.Tx, b *ownerrows.Batch, requests []*relayRequest, runs *table.Read[schema.EffectRow]) error {
	if runs.LookUps.Len() == 0 {
		return nil
	}
	byKey := make(map[int64]*ownerrules.Slice, len(b.Order))
	for _, o := range b.Order {
		byKey[o.Key] = &o.Slice
	}
	queued := make(map[schema.EffectKey]bool, runs.Found.Len())
	for row := range runs.Each {
		txn.Put(&byKey[row.Owner].Effects, row.ID, row.Effect)
		queued[schema.EffectKey{Owner: row.Owner, ID: row.ID}] = true
	}
	var rest []*ownerrows.Request
	for _, r := range requests {
		o := b.Owners[r.owner]
		var missing []string
		for _, res := range r.results() {
			if r.isRun() && !queued[schema.EffectKey{Owner: o.Key, ID: res.EffectID}] {
				missing = append(missing, res.EffectID)
			}
		}
		if len(missing) > 0 && o.Slice.Head != nil {
			rest = append(rest, &ownerrows.Request{Touch: ownerrules.Touch{Owner: r.owner, Effects: missing, Receipts: missing}})
		}
	}
	return b.ReadMore(ctx, tx, rest)
}
