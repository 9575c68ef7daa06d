package outbox

import (
	"context"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// Queue entries lead only to the first effect of each owner. This file counts the others too. It reads only the index of pending
// effects, which a published one has left.
const (
	maxPending    = 10_000 // effects that one count reads, of all kinds together
	maxBehind     = 2_000  // effects that are read for a page of a list
	pendingRounds = 6      // reads of one count
)

const pendingColumns = "owner_key phase accepted_at effect_id kind not_before"

var (
	queuedAfter  = table.NewQuery(schema.OutboxTable, "owner_key phase", "accepted_at effect_id", table.Show(pendingColumns))
	ownerKeys    = table.With(schema.OwnerByID, table.Show("owner_key owner_id"))
	pendingAfter = table.NewQuery(schema.OutboxTable, "", "owner_key phase accepted_at effect_id", table.Show(pendingColumns))
)

// countPending sets how many effects of each kind are due. hasAllOwners says that k has every owner with such effects.
//
// A count that is cut is cut for all kinds, because the effects that it has not read can have any kind.
func (k kindBacklogs) countPending(ctx context.Context, db driver.Reader, now time.Time, hasAllOwners bool) error {
	count := k.countOfOwners
	if !hasAllOwners {
		count = countOfAll
	}
	counts, isCut, err := count(ctx, db, now)
	if err != nil {
		return err
	}
	for kind, n := range counts {
		k.of(kind).detail.Pending = n
	}
	for _, b := range k {
		b.detail.Pending = max(b.detail.Pending, b.Owners) // a count that is cut can have missed these
		b.detail.IsPendingCut = isCut
	}
	return nil
}

// countOfOwners counts the due effects of the owners in k, by kind. It never reads the timers whose time has not come, which can be many.
func (k kindBacklogs) countOfOwners(ctx context.Context, db driver.Reader, _ time.Time) (counts map[string]int, isCut bool, err error) {
	counts = map[string]int{}
	owners := map[int64]bool{}
	for kind, b := range k {
		counts[kind] = b.dueTimers
		maps.Copy(owners, b.owners)
		for _, owner := range b.heldOwners {
			owners[owner] = true
		}
	}
	var cursors []schema.EffectRow
	for _, owner := range slices.Sorted(maps.Keys(owners)) {
		cursors = append(cursors, schema.EffectRow{Owner: owner, Phase: schema.EffectQueued})
	}
	unfinished, err := eachQueued(ctx, db, cursors, maxPending, func(row schema.EffectRow) { counts[row.Kind]++ })
	return counts, len(unfinished) > 0, err
}

// CountBehind implements the port's method of that name.
func CountBehind(ctx context.Context, db driver.Reader, effects []inspect.Effect) ([]inspect.Behind, error) {
	owners := table.Find(ownerKeys)
	indexByOwner := map[string]int{}
	for i, e := range effects {
		owners.Add(schema.OwnerRow{ID: e.Owner})
		indexByOwner[e.Owner] = i
	}
	if err := db.Read(ctx, &owners.Read); err != nil {
		return nil, err
	}
	var cursors []schema.EffectRow
	indexByKey := map[int64]int{}
	for row := range owners.Each {
		i := indexByOwner[row.ID]
		indexByKey[row.Key] = i
		cursors = append(cursors, schema.EffectRow{Owner: row.Key, Phase: schema.EffectQueued, Effect: effects[i].Effect})
	}
	behind := make([]inspect.Behind, len(effects))
	unfinished, err := eachQueued(ctx, db, cursors, maxBehind, func(row schema.EffectRow) { behind[indexByKey[row.Owner]].Count++ })
	for _, cursor := range unfinished {
		behind[indexByKey[cursor.Owner]].AtLeast = true
	}
	return behind, err
}

// eachQueued calls f for the queued effects after some cursors, of which each has another owner. It reads about limit rows at most,
// and returns the cursors of the owners that can have more.
//
// A read has one limit for all its look-ups. So each round divides the rows that are left among the owners that are left, and a long
// queue hides no short one.
func eachQueued(ctx context.Context, db driver.Reader, cursors []schema.EffectRow, limit int, f func(schema.EffectRow)) (unfinished []schema.EffectRow, err error) {
	for round := 0; round < pendingRounds && len(cursors) > 0 && limit > 0; round++ {
		read := table.Find(queuedAfter, cursors...)
		read.Limit = limit/len(cursors) + 1 // one more than its part shows whether an owner has more
		if err := db.Read(ctx, &read.Read); err != nil {
			return nil, err
		}
		cursors = nil
		found := map[int64]int{}
		for row := range read.Each {
			f(row)
			found[row.Owner]++
			if found[row.Owner] == read.Limit {
				cursors = append(cursors, row)
			}
		}
		limit -= read.Found.Len()
	}
	return cursors, nil
}

// countOfAll counts the due effects among the first pending ones of all owners, by kind. It is for a backlog with more owners than
// leads were read, as that of messages without a key.
func countOfAll(ctx context.Context, db driver.Reader, now time.Time) (counts map[string]int, isCut bool, err error) {
	read := table.Find(pendingAfter, schema.EffectRow{Owner: math.MinInt64, Phase: schema.EffectQueued})
	read.Limit = maxPending
	if err := db.Read(ctx, &read.Read); err != nil {
		return nil, false, err
	}
	counts = map[string]int{}
	for row := range read.Each {
		isDueTimer := row.Phase == schema.EffectDelayed && !row.NotBefore.After(now)
		if row.Phase == schema.EffectQueued || isDueTimer {
			counts[row.Kind]++
		}
	}
	return counts, read.Found.Len() == maxPending, nil
}
