package outbox

import (
	"context"
	"maps"
	"math"
	"slices"

	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// Queue entries lead only to the first effect of each owner. This file counts the others too. It reads only the index
// of pending effects, which a published one has left.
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

// countPending sets how many effects of each kind are due. firstOf is a result of follow, and hasAllOwners says that it
// has every owner with queued effects. Then the count never reads the timers whose time has not come, which can be
// many. Otherwise, as for messages without a key, it reads the first pending effects of all owners.
//
// A count that is cut is cut for all kinds, because the effects that it has not read can have any kind.
func (k kindBacklogs) countPending(ctx context.Context, db driver.Reader, leads outboxLeads, firstOf map[int64]schema.EffectRow, hasAllOwners bool) (err error) {
	count := func(row schema.EffectRow) {
		if row.Phase == schema.EffectQueued || row.Phase == schema.EffectDelayed && !row.NotBefore.After(leads.now) {
			k.of(row.Kind).detail.Pending++
		}
	}
	var rows []schema.EffectRow
	var isCut bool
	if hasAllOwners {
		for _, timer := range leads.dueTimers {
			k.of(timer.Kind).detail.Pending++
		}
		for _, owner := range slices.Sorted(maps.Keys(firstOf)) {
			rows = append(rows, schema.EffectRow{Owner: owner, Phase: schema.EffectQueued})
		}
		rows, err = eachQueued(ctx, db, rows, maxPending, count)
		isCut = len(rows) > 0
	} else {
		rows, err = table.Get(ctx, db, pendingAfter, maxPending, schema.EffectRow{Owner: math.MinInt64, Phase: schema.EffectQueued})
		for _, row := range rows {
			count(row)
		}
		isCut = len(rows) == maxPending
	}
	for _, b := range k {
		b.detail.Pending = max(b.detail.Pending, b.Owners) // a count that is cut can have missed these
		b.detail.IsPendingCut = isCut
	}
	return err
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
