package outbox

import (
	"context"
	"slices"

	"github.com/countersign/countersign/durable"
	ownerrules "github.com/countersign/countersign/durable/rules"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/ownerrows"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// A run is the beginning of an owner's queue, as a settlement has read it under the owner's lock.
//
// The results of a settlement are nearly always the owner's first queued effects. So one range of the index has them,
// which costs less than a look-up for each. The range is one row longer than the results, and so also tells which
// effect is next. That saves a second read after the receipts are written.
type run struct {
	effects []durable.Effect
	isWhole bool // the owner has no other queued effects
}

// firstPending returns the owner's first queued effect after the receipts in its slice, or the zero value if it has
// none. isKnown is false if the run is too short to tell.
func (r run) firstPending(s *ownerrules.Slice) (first durable.Effect, isKnown bool) {
	for _, e := range r.effects {
		if s.ReceiptOf[e.ID] == "" {
			return e, true
		}
	}
	return durable.Effect{}, r.isWhole
}

// touch returns the records that are looked up together with the owner's lock. A relay's receipt has the id of its effect.
//
// A queued effect has no receipt, so its id is taken only if a user has given it to the receipt of another effect. An
// optimistic request does not look for that. Then the insert fails, and the driver repeats the transaction, which
// looks.
func (r *relayRequest) touch() ownerrules.Touch {
	touch := ownerrules.Touch{Owner: r.owner, Effects: r.others(), Receipts: r.others()}
	if !r.isOptimistic {
		for _, res := range r.settle.Results {
			touch.Receipts = append(touch.Receipts, res.EffectID)
		}
	}
	return touch
}

// findRuns returns the read for the runs of the owners that have results. The owners must be locked.
func findRuns(b *ownerrows.Batch, requests []*relayRequest) *table.Read[schema.EffectRow] {
	read := table.Find(queuedEffects)
	hasResults := make(map[string]bool, len(b.Order))
	for _, r := range requests {
		if n := len(r.settle.Results); n > 0 {
			hasResults[r.owner] = true
			read.Limit = max(read.Limit, n+1)
		}
	}
	for _, o := range b.Order {
		if hasResults[o.ID] && o.Slice.Head != nil && o.Closed != schema.OwnerErased {
			read.Add(schema.EffectRow{Owner: o.Key, Phase: schema.EffectQueued})
		}
	}
	return read
}

// takeRuns returns what findRuns has found, by the owners' keys, and puts it into the slices. It looks up the effects
// of the results that are in no run, and their receipts.
func takeRuns(ctx context.Context, tx driver.Tx, b *ownerrows.Batch, requests []*relayRequest, read *table.Read[schema.EffectRow]) (map[int64]run, error) {
	runs := make(map[int64]run, len(b.Order))
	for row := range read.Each {
		found := runs[row.Owner]
		found.effects = append(found.effects, row.Effect)
		found.isWhole = len(found.effects) < read.Limit
		runs[row.Owner] = found
	}
	for _, o := range b.Order {
		for _, e := range runs[o.Key].effects {
			txn.Put(&o.Slice.Effects, e.ID, e)
		}
	}
	var rest []*ownerrows.Request
	for _, r := range requests {
		o := b.Owners[r.owner]
		var missing []string
		for _, res := range r.settle.Results {
			if !slices.ContainsFunc(runs[o.Key].effects, func(e durable.Effect) bool { return e.ID == res.EffectID }) {
				missing = append(missing, res.EffectID)
			}
		}
		if len(missing) > 0 && o.Slice.Head != nil {
			rest = append(rest, &ownerrows.Request{Touch: ownerrules.Touch{Owner: r.owner, Effects: missing, Receipts: missing}})
		}
	}
	return runs, b.ReadMore(ctx, tx, rest)
}

// findFirstPending returns the first queued effect of each owner whose lease has changed, by the owner's key. The
// receipts must be written. It reads only for the owners whose runs don't tell.
func (d *relayDecisions) findFirstPending(ctx context.Context, tx driver.Tx) (map[int64]durable.Effect, error) {
	first := make(map[int64]durable.Effect, len(d.touched))
	read := table.Find(queuedEffects)
	read.Limit = 1
	for _, o := range d.Order {
		if !d.touched[o.Key] {
			continue
		}
		if e, isKnown := d.runs[o.Key].firstPending(&o.Slice); isKnown {
			first[o.Key] = e
		} else {
			read.Add(schema.EffectRow{Owner: o.Key, Phase: schema.EffectQueued})
		}
	}
	if read.LookUps.Len() == 0 {
		return first, nil
	}
	err := tx.Read(ctx, &read.Read)
	for row := range read.Each {
		first[row.Owner] = row.Effect
	}
	return first, err
}
