package outbox

import (
	"context"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// hiddenRows is how many owners are read behind a kind whose backlog has filled a page.
const hiddenRows = 16

var (
	resolutions     = table.With(parkedByID, table.Show("owner_key effect_id resolved_at"))
	timersAfterKind = table.NewQuery(schema.TimerTable, "", "kind")
)

// outboxLeads are the rows that lead to pending effects. Each of them can be out of date.
type outboxLeads struct {
	owners      []schema.OwnerRow
	dueTimers   []schema.TimerRow // that no claim has queued yet
	laterTimers []schema.TimerRow
	parked      []schema.ParkedRow
	now         time.Time
}

// A kindBacklog is what was found of one kind of effects.
type kindBacklog struct {
	relay.Backlog
	detail inspect.EffectDetail
	owners map[int64]bool
}

// kindBacklogs are the backlogs by their kinds.
type kindBacklogs map[string]*kindBacklog

// ReadBacklog implements [relay.Operations].
func (r *Relays) ReadBacklog(ctx context.Context) ([]relay.Backlog, error) {
	if err := r.check(ctx, nil); err != nil {
		return nil, err
	}
	backlogs, err := readBacklogs(ctx, r.db, false)
	if err != nil {
		return nil, err
	}
	all := []relay.Backlog{}
	for _, b := range backlogs {
		if b.Owners+b.Parked > 0 {
			all = append(all, b.Backlog)
		}
	}
	return all, nil
}

// ReadDetailedBacklog returns the effects of an [inspect.Backlog].
func ReadDetailedBacklog(ctx context.Context, db driver.Driver) ([]inspect.EffectBacklog, error) {
	return readBacklogs(ctx, db, true)
}

// readBacklogs returns all kinds that it has met. Counting their pending effects costs further reads.
func readBacklogs(ctx context.Context, db driver.Driver, countsPending bool) (all []inspect.EffectBacklog, _ error) {
	leads, err := readLeads(ctx, db)
	if err != nil {
		return nil, err
	}
	kinds := kindBacklogs{}
	firstOf, err := kinds.follow(ctx, db, leads)
	if err != nil {
		return nil, err
	}
	isCut := max(len(leads.owners), len(leads.dueTimers)) >= relay.MaxBacklog // more owners can be waiting
	if countsPending {
		if err := kinds.countPending(ctx, db, leads, firstOf, !isCut); err != nil {
			return nil, err
		}
	}
	for _, kind := range slices.Sorted(maps.Keys(kinds)) {
		b := kinds[kind]
		b.detail.IsCut = isCut || len(leads.dueTimers)+len(leads.laterTimers) >= relay.MaxBacklog || len(leads.parked) == relay.MaxBacklog
		all = append(all, inspect.EffectBacklog{Backlog: b.Backlog, Detail: b.detail})
	}
	return all, nil
}

// readLeads reads the first leads of each sort.
func readLeads(ctx context.Context, db driver.Reader) (outboxLeads, error) {
	owners := table.Find(schema.DueOwnersAfter, schema.BeforeDueOwners())
	timers := table.Find(allTimers, schema.TimerRow{At: math.MinInt64})
	parked := table.Find(parkedAfter, schema.ParkedRow{ParkedAt: time.UnixMicro(math.MinInt64)})
	owners.Limit = relay.MaxBacklog
	timers.Limit = relay.MaxBacklog
	parked.Limit = relay.MaxBacklog
	if err := db.Read(ctx, &owners.Read, &timers.Read, &parked.Read); err != nil {
		return outboxLeads{}, err
	}
	due := owners.Rows()
	for n, isFull := 0, len(due) == relay.MaxBacklog; n < relay.MaxKinds && isFull; n++ {
		hidden, err := table.Get(ctx, db, schema.DueOwnersAfter, hiddenRows, behindKind(due[len(due)-1].Kind()))
		if err != nil {
			return outboxLeads{}, err
		}
		due, isFull = append(due, hidden...), len(hidden) == hiddenRows
	}
	now, err := db.Now(ctx)
	leads := outboxLeads{owners: due, parked: parked.Rows(), now: now}
	for timer := range timers.Each {
		if timer.At <= now.UnixMicro() {
			leads.dueTimers = append(leads.dueTimers, timer)
		} else {
			leads.laterTimers = append(leads.laterTimers, timer)
		}
	}
	if err == nil && len(leads.dueTimers) == relay.MaxBacklog {
		err = leads.addHiddenTimers(ctx, db)
	}
	return leads, err
}

// addHiddenTimers adds the first due timer of each kind that those of other kinds hide.
func (l *outboxLeads) addHiddenTimers(ctx context.Context, db driver.Reader) error {
	next := table.Find(timersOfKind, schema.TimerRow{At: math.MinInt64}) // the kind "" follows no other
	for n := range relay.MaxKinds {
		next.Limit = 1
		if err := db.Read(ctx, &next.Read); err != nil || next.Found.Len() == 0 && n > 0 {
			return err
		}
		var first schema.TimerRow
		for first = range next.Each {
			if first.At <= l.now.UnixMicro() && !slices.Contains(l.dueTimers, first) {
				l.dueTimers = append(l.dueTimers, first)
			}
		}
		next = table.Find(timersAfterKind, first)
	}
	return nil
}

// follow counts the effects that leads point to. It returns the first queued effect of each owner that waits for a
// relay or for a parked message.
func (k kindBacklogs) follow(ctx context.Context, db driver.Reader, leads outboxLeads) (firstOf map[int64]schema.EffectRow, err error) {
	parked := table.Find(effectStates)
	others := table.Find(schema.OwnerByKey)
	for _, row := range leads.parked {
		parked.Add(effectOf(row.Owner, row.Effect))
		others.Add(schema.OwnerRow{Key: row.Owner})
	}
	for _, timer := range leads.dueTimers {
		if k[timer.Kind] == nil { // only the first of its kind can be the oldest
			others.Add(schema.OwnerRow{Key: timer.Owner})
			k.of(timer.Kind)
		}
	}
	if err := db.Read(ctx, &parked.Read, &others.Read); err != nil {
		return nil, err
	}
	held := slices.DeleteFunc(others.Rows(), func(owner schema.OwnerRow) bool { return owner.HeldAt == 0 })
	if firstOf, err = ReadFirstQueued(ctx, db, append(held, leads.owners...)); err != nil {
		return nil, err
	}
	if err := k.addQueued(ctx, db, leads.owners, firstOf); err != nil {
		return nil, err
	}
	owners := ownersByKey(others)
	for _, timer := range leads.dueTimers {
		k.of(timer.Kind).addWaiting(owners[timer.Owner].ID, effectOf(timer.Owner, timer.Effect), time.UnixMicro(timer.At).UTC())
	}
	for _, timer := range leads.laterTimers {
		b := k.of(timer.Kind)
		if b.detail.Later++; b.detail.Later == 1 {
			b.detail.Next = time.UnixMicro(timer.At).UTC()
		}
	}
	for row := range parked.Each {
		if row.Phase == schema.EffectParked { // else somebody has recorded a receipt for it
			k.of(row.Kind).addParked(owners[row.Owner], row, firstOf[row.Owner])
		}
	}
	return firstOf, nil
}

// addQueued counts the first effects of due owners. If an operator has retried one, it waits since then: no relay could
// have sent it while it was parked.
func (k kindBacklogs) addQueued(ctx context.Context, db driver.Reader, owners []schema.OwnerRow, firstOf map[int64]schema.EffectRow) error {
	retries := table.Find(resolutions) // only an effect that was tried before can have been parked
	for _, owner := range owners {
		if row, isQueued := firstOf[owner.Key]; isQueued && owner.Lease.IsRepeated(row.Effect) {
			retries.Add(schema.ParkedRow{Owner: owner.Key, Effect: row.ID})
		}
	}
	err := db.Read(ctx, &retries.Read)
	retryOf := reasonsByEffect(retries)
	for _, owner := range owners {
		if row, isQueued := firstOf[owner.Key]; isQueued {
			k.of(row.Kind).addWaiting(owner.ID, row, later(later(row.CommittedAt, row.NotBefore), retryOf[row.Key()].ResolvedAt))
			if owner.Lease.EffectID == row.ID && owner.Lease.LastError != "" {
				k.of(row.Kind).addFailed(owner)
			}
		}
	}
	return err
}

func (k kindBacklogs) of(kind string) *kindBacklog {
	if k[kind] == nil {
		k[kind] = &kindBacklog{Backlog: relay.Backlog{Kind: kind}, owners: map[int64]bool{}}
	}
	return k[kind]
}

// addWaiting counts an effect that is due. owner is "" if it was deleted meanwhile.
func (b *kindBacklog) addWaiting(owner string, row schema.EffectRow, since time.Time) {
	b.owners[row.Owner] = true
	b.Owners = len(b.owners)
	if owner != "" && (b.Since.IsZero() || since.Before(b.Since)) {
		b.Since = since
		b.detail.Oldest = countersign.NewSubject(countersign.EffectSubject, owner, row.ID)
	}
}

// addFailed counts an owner whose last attempt has failed.
func (b *kindBacklog) addFailed(owner schema.OwnerRow) {
	lease := owner.Lease
	b.detail.Retrying++
	isFirst := b.detail.RetryAt.IsZero() || lease.At.Before(b.detail.RetryAt)
	if lease.Relay == "" && isFirst { // otherwise an attempt is under way, and the time is the end of its lease
		b.detail.RetryAt = lease.At
	}
	if b.Error == "" {
		b.FailingOwner, b.FailingEffect, b.Error = owner.ID, lease.EffectID, lease.LastError
	}
}

// addParked counts a parked effect. next is the first queued one of its owner, or the zero value.
func (b *kindBacklog) addParked(owner schema.OwnerRow, parked, next schema.EffectRow) {
	b.Parked++
	if next.ID == "" || owner.HeldAt != parked.AcceptedAt {
		return
	}
	b.detail.HeldKeys++
	if b.detail.HeldSince.IsZero() || next.CommittedAt.Before(b.detail.HeldSince) {
		b.detail.HeldSince = next.CommittedAt
		b.detail.Holder = countersign.NewSubject(countersign.EffectSubject, owner.ID, parked.ID)
	}
}

// These limits bound the counts of pending effects. Queue entries lead only to the first effect of each owner, but the
// counts include the others too. They read only the index of pending effects, which a published effect has left.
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
