package outbox

import (
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/ownerrows"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// timersAtOnce is how many timers a transaction queues.
const timersAtOnce = 256

var (
	timerPageOfKind = table.NewQuery(schema.TimerTable, "kind", "at owner_key effect_id")
	timerPage       = table.NewQuery(schema.TimerTable, "", "at kind owner_key effect_id")
)

// queueTimers queues a page of the due timers that a search has seen, so that the next search finds their owners. It
// passes over the timers of locked owners, and reports whether it has got any others.
func (r *Relays) queueTimers(ctx context.Context, due *dueOwners, req relay.ClaimEffects) (hasQueued bool, err error) {
	query := timerPageOfKind
	if len(req.Kinds) == 0 {
		query = timerPage
	}
	for _, after := range due.timers {
		after.Effect = "" // so the page begins with that timer
		for seen := 0; seen < maxCandidates; seen += timersAtOnce {
			page, err := table.Get(ctx, r.db, query, timersAtOnce, after)
			if err != nil {
				return false, err
			}
			timers := slices.DeleteFunc(page, func(t schema.TimerRow) bool { return t.At > due.now.UnixMicro() })
			isQueued, err := r.queueIfFree(ctx, timers)
			if _, isBusy := errors.AsType[*store.BusyError](err); err != nil && (!isBusy || req.Wait == 0) {
				return false, err
			}
			if hasQueued = hasQueued || isQueued; isQueued || len(timers) < timersAtOnce {
				break
			}
			after = timers[len(timers)-1]
		}
	}
	return hasQueued, nil
}

// queueIfFree queues the timers of the owners that no other transaction holds. It waits in the background for those
// that are busy.
func (r *Relays) queueIfFree(ctx context.Context, timers []schema.TimerRow) (hasQueued bool, err error) {
	if len(timers) == 0 {
		return false, nil
	}
	keys := map[int64]bool{}
	for _, timer := range timers {
		keys[timer.Owner] = true
	}
	var locked, skipped []schema.OwnerRow
	err = r.change(ctx, "claim", func(ctx context.Context, tx driver.Tx) error {
		free, err := ownerrows.LockFree(ctx, tx, maps.Keys(keys))
		if err != nil {
			return err
		}
		others := table.Find(schema.OwnerByKey)
		for key := range keys {
			if _, isFree := free[key]; !isFree {
				others.Add(schema.OwnerRow{Key: key})
			}
		}
		if err := tx.Read(ctx, &others.Read); err != nil {
			return err
		}
		locked, skipped = slices.Collect(maps.Values(free)), others.Rows()
		taken := slices.DeleteFunc(slices.Clone(timers), func(t schema.TimerRow) bool { return ownerWithKey(skipped, t.Owner) != nil })
		hasQueued = len(taken) > 0
		return queueLocked(ctx, tx, locked, taken)
	})
	if err != nil || !r.batcher.IsRemote() {
		return hasQueued && err == nil, err
	}
	for _, owner := range locked {
		r.busyTimers.Locked(owner.Key)
	}
	r.busyTimers.Skipped(skipped, func(key int64) bool {
		err := txn.AwaitOwner(context.Background(), r.db, key, func(ctx context.Context, tx driver.Tx, owner schema.OwnerRow) error {
			own := slices.DeleteFunc(slices.Clone(timers), func(t schema.TimerRow) bool { return t.Owner != key })
			return queueLocked(ctx, tx, []schema.OwnerRow{owner}, own)
		}, unknownClaim)
		r.changed(ownerrows.EffectsNotice)
		return err == nil
	})
	return hasQueued, nil
}

// queueLocked deletes due timers, queues the effects that are still delayed, and routes their owners.
func queueLocked(ctx context.Context, tx driver.Tx, owners []schema.OwnerRow, timers []schema.TimerRow) error {
	effects := table.Find(effectStates)
	for _, timer := range timers {
		effects.Add(effectOf(timer.Owner, timer.Effect))
	}
	if err := tx.Read(ctx, &effects.Read); err != nil {
		return err
	}
	now, err := tx.Now(ctx)
	if err != nil {
		return err
	}
	w := newEffectWrites(now)
	for e := range effects.Each {
		owner := ownerWithKey(owners, e.Owner)
		if owner != nil && owner.IsLive() && e.Phase == schema.EffectDelayed && slices.Contains(timers, schema.TimerOf(e.Owner, e.Effect)) {
			w.queue(owner, e.Effect)
		}
	}
	return w.writeAndRoute(ctx, tx, owners, table.Delete(schema.TimerTable, timers...).Write)
}
