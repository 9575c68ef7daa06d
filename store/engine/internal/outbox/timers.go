package outbox

import (
	"context"
	"errors"
	"maps"
	"slices"

	eventrules "github.com/countersign/countersign/eventlog/rules"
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
	cursors := slices.Clone(due.timers)
	for i := range cursors {
		cursors[i].Effect = "" // so the page begins with that timer
	}
	for seen := 0; len(cursors) > 0 && seen < maxCandidates && !hasQueued && err == nil; seen += timersAtOnce {
		page := table.Find(query, cursors...)
		page.Limit = timersAtOnce/len(cursors) + 1
		if err := r.db.Read(ctx, &page.Read); err != nil {
			return false, err
		}
		var timers []schema.TimerRow
		cursors = nil
		counts := map[string]int{} // by look-up
		for timer := range page.Each {
			if timer.At > due.now.UnixMicro() {
				continue
			}
			timers = append(timers, timer)
			lookUp := ""
			if len(req.Kinds) > 0 {
				lookUp = timer.Kind
			}
			if counts[lookUp]++; counts[lookUp] == page.Limit {
				cursors = append(cursors, timer)
			}
		}
		r.shortcut.noteTimers(timers)
		hasQueued, err = r.queueIfFree(ctx, timers)
	}
	if _, isBusy := errors.AsType[*store.BusyError](err); isBusy && req.Wait > 0 {
		return false, nil
	}
	return hasQueued, err
}

// queueIfFree queues the timers of the owners that no other transaction holds. It waits in the background for those
// that are busy.
func (r *Relays) queueIfFree(ctx context.Context, timers []schema.TimerRow) (hasQueued bool, err error) {
	if len(timers) == 0 {
		return false, nil
	}
	byOwner := map[int64][]schema.TimerRow{}
	for _, timer := range timers {
		if !slices.Contains(byOwner[timer.Owner], timer) { // the spans of a shortcut can find one twice
			byOwner[timer.Owner] = append(byOwner[timer.Owner], timer)
		}
	}
	var locked, skipped []schema.OwnerRow
	err = r.change(ctx, "claim", func(ctx context.Context, tx driver.Tx) error {
		free, err := ownerrows.LockFree(ctx, tx, maps.Keys(byOwner))
		if err != nil {
			return err
		}
		others := table.Find(ownerByKey)
		for key := range byOwner {
			if _, isFree := free[key]; !isFree {
				others.Add(schema.OwnerRow{Key: key})
			}
		}
		if err := tx.Read(ctx, &others.Read); err != nil {
			return err
		}
		locked, skipped = slices.Collect(maps.Values(free)), others.Rows()
		taken := maps.Clone(byOwner) // with the timers of owners that don't exist
		for _, owner := range skipped {
			delete(taken, owner.Key)
		}
		hasQueued = len(taken) > 0
		return queueLocked(ctx, tx, locked, taken)
	})
	if err != nil || !r.batcher.IsRemote() {
		return hasQueued && err == nil, err
	}
	for _, owner := range locked {
		r.busyTimers.Locked(owner.Key)
	}
	r.keepOwners(locked...)
	r.busyTimers.Skipped(skipped, func(key int64) bool {
		err := txn.AwaitOwner(context.Background(), r.db, key, func(ctx context.Context, tx driver.Tx, owner schema.OwnerRow) error {
			return queueLocked(ctx, tx, []schema.OwnerRow{owner}, map[int64][]schema.TimerRow{key: byOwner[key]})
		}, unknownClaim)
		r.changed(ownerrows.EffectsNotice)
		return err == nil
	})
	return hasQueued, nil
}

// queueLocked deletes due timers, queues the effects that are still delayed, and routes their owners.
func queueLocked(ctx context.Context, tx driver.Tx, owners []schema.OwnerRow, timers map[int64][]schema.TimerRow) error {
	effects := table.Find(effectStates)
	ended := table.Delete(schema.TimerTable)
	for _, own := range timers {
		for _, timer := range own {
			effects.Add(effectOf(timer.Owner, timer.Effect))
			ended.Add(timer)
		}
	}
	if err := tx.Read(ctx, &effects.Read); err != nil {
		return err
	}
	now, err := tx.Now(ctx)
	if err != nil {
		return err
	}
	w := newEffectWrites(eventrules.Microseconds(now))
	for e := range effects.Each {
		i := slices.IndexFunc(owners, func(owner schema.OwnerRow) bool { return owner.Key == e.Owner })
		isLive := i >= 0 && owners[i].Closed != schema.OwnerErased // the effects of an erased owner may not be deleted yet
		if isLive && e.Phase == schema.EffectDelayed && slices.Contains(timers[e.Owner], schema.TimerOf(e.Owner, e.Effect)) {
			w.queue(&owners[i], e.Effect)
		}
	}
	if err := w.write(ctx, tx, ended.Write); err != nil {
		return err
	}
	return Route(ctx, tx, owners, EntriesOf(owners...), w.now)
}
