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
	relayrules "github.com/countersign/countersign/relay/rules"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// hiddenRows is how many owners are read behind a kind whose backlog has filled a page.
const hiddenRows = 16

var (
	resolutions     = table.With(parkedByID, table.Show("owner_key effect_id resolved_at"))
	timersAfterKind = table.NewQuery(schema.TimerTable, "", "kind")
	ownerNames      = table.With(ownerByKey, table.Show("owner_key owner_id"))
)

// outboxLeads are the rows that lead to pending effects. Each of them can be out of date.
type outboxLeads struct {
	owners []schema.OwnerRow
	timers []schema.TimerRow
	parked []schema.ParkedRow
	now    time.Time
}

// A kindBacklog is what was found of one kind of effects.
type kindBacklog struct {
	relay.Backlog
	detail                  inspect.EffectDetail
	owners                  map[int64]bool
	failed                  map[int64]bool // those of them whose first effect has failed
	heldOwners              []int64        // whose key a parked message of this kind holds
	dueTimers               int            // that no claim has queued yet
	oldest, failing, holder schema.EffectKey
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
	isCut, err := kinds.follow(ctx, db, leads)
	if err != nil {
		return nil, err
	}
	if err := kinds.name(ctx, db); err != nil {
		return nil, err
	}
	if countsPending {
		if err := kinds.countPending(ctx, db, leads.now, !isCut); err != nil {
			return nil, err
		}
	}
	for _, kind := range slices.Sorted(maps.Keys(kinds)) {
		b := kinds[kind]
		b.detail.IsCut = isCut || len(leads.timers) >= relay.MaxBacklog || len(leads.parked) == relay.MaxBacklog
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
	for n := 0; n < relay.MaxKinds && owners.Found.Len() == owners.Limit; n++ {
		owners = table.Find(schema.DueOwnersAfter, behindKind(due[len(due)-1].Kind()))
		owners.Limit = hiddenRows
		if err := db.Read(ctx, &owners.Read); err != nil {
			return outboxLeads{}, err
		}
		due = append(due, owners.Rows()...)
	}
	now, err := db.Now(ctx)
	leads := outboxLeads{due, timers.Rows(), parked.Rows(), now}
	if err == nil && len(leads.timers) == relay.MaxBacklog && leads.timers[relay.MaxBacklog-1].At <= now.UnixMicro() {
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
			if first.At <= l.now.UnixMicro() && !slices.Contains(l.timers, first) {
				l.timers = append(l.timers, first)
			}
		}
		next = table.Find(timersAfterKind, first)
	}
	return nil
}

// follow counts the effects that leads point to, and reports whether more owners can be waiting.
func (k kindBacklogs) follow(ctx context.Context, db driver.Reader, leads outboxLeads) (isCut bool, err error) {
	first, err := ReadFirstQueued(ctx, db, leads.owners)
	if err != nil {
		return false, err
	}
	retries := table.Find(resolutions) // only an effect that was tried before can have been parked
	for _, owner := range leads.owners {
		if row, isQueued := first[owner.Key]; isQueued && owner.Lease.IsRepeated(row.Effect) {
			retries.Add(schema.ParkedRow{Owner: owner.Key, Effect: row.ID})
		}
	}
	parked := table.Find(effectStates)
	parkedOwners := table.Find(ownerByKey)
	for _, row := range leads.parked {
		parked.Add(effectOf(row.Owner, row.Effect))
		parkedOwners.Add(schema.OwnerRow{Key: row.Owner})
	}
	if err := db.Read(ctx, &retries.Read, &parked.Read, &parkedOwners.Read); err != nil {
		return false, err
	}
	retriedAt := map[int64]time.Time{}
	for row := range retries.Each {
		retriedAt[row.Owner] = row.ResolvedAt
	}
	for _, owner := range leads.owners {
		if row, isQueued := first[owner.Key]; isQueued {
			k.of(row.Kind).addWaiting(row, retriedAt[owner.Key])
			if owner.Lease.EffectID == row.ID && owner.Lease.LastError != "" {
				k.of(row.Kind).addFailed(row, owner.Lease)
			}
		}
	}
	dueTimers := 0
	for _, timer := range leads.timers {
		row := effectOf(timer.Owner, timer.Effect)
		if row.NotBefore = time.UnixMicro(timer.At).UTC(); row.NotBefore.After(leads.now) {
			k.of(timer.Kind).addLater(row)
			continue
		}
		k.of(timer.Kind).addWaiting(row, time.Time{})
		k.of(timer.Kind).dueTimers++
		dueTimers++
	}
	held := slices.DeleteFunc(parkedOwners.Rows(), func(owner schema.OwnerRow) bool { return owner.HeldAt == 0 })
	behind, err := ReadFirstQueued(ctx, db, held)
	if err != nil {
		return false, err
	}
	for row := range parked.Each {
		if row.Phase == schema.EffectParked { // else somebody has recorded a receipt for it
			k.of(row.Kind).Parked++
		}
		if next, isWaiting := behind[row.Owner]; isWaiting && ownerWithKey(held, row.Owner).HeldAt == row.AcceptedAt {
			k.of(row.Kind).addHolder(row, next)
		}
	}
	return max(len(leads.owners), dueTimers) >= relay.MaxBacklog, nil
}

// name reads the ids of the owners whose effects are reported.
func (k kindBacklogs) name(ctx context.Context, db driver.Reader) error {
	names := map[int64]string{}
	for _, b := range k {
		names[b.oldest.Owner] = ""
		names[b.failing.Owner] = ""
		names[b.holder.Owner] = ""
	}
	delete(names, 0)
	owners := table.Find(ownerNames)
	for key := range names {
		owners.Add(schema.OwnerRow{Key: key})
	}
	if err := db.Read(ctx, &owners.Read); err != nil {
		return err
	}
	for row := range owners.Each {
		names[row.Key] = row.ID
	}
	for _, b := range k {
		b.FailingOwner = names[b.failing.Owner]
		if owner := names[b.holder.Owner]; owner != "" {
			b.detail.Holder = countersign.NewSubject(countersign.EffectSubject, owner, b.holder.ID)
		}
		if owner := names[b.oldest.Owner]; owner != "" {
			b.detail.Oldest = countersign.NewSubject(countersign.EffectSubject, owner, b.oldest.ID)
		}
	}
	return nil
}

func (k kindBacklogs) of(kind string) *kindBacklog {
	if k[kind] == nil {
		k[kind] = &kindBacklog{Backlog: relay.Backlog{Kind: kind}, owners: map[int64]bool{}, failed: map[int64]bool{}}
	}
	return k[kind]
}

// addWaiting counts an effect that is due. If an operator has retried it, it waits since then: no relay could have sent it while
// it was parked.
func (b *kindBacklog) addWaiting(row schema.EffectRow, retriedAt time.Time) {
	key := schema.EffectKey{Owner: row.Owner, ID: row.ID}
	b.owners[row.Owner] = true
	b.Owners = len(b.owners)
	since := later(later(row.CommittedAt, row.NotBefore), retriedAt)
	if b.Since.IsZero() || since.Before(b.Since) {
		b.Since = since
		b.oldest = key
	}
}

// addFailed counts a waiting effect whose last attempt has failed. lease is that of its owner.
func (b *kindBacklog) addFailed(row schema.EffectRow, lease relayrules.OwnerLease) {
	b.failed[row.Owner] = true
	b.detail.Retrying = len(b.failed)
	isFirst := b.detail.RetryAt.IsZero() || lease.At.Before(b.detail.RetryAt)
	if lease.Relay == "" && isFirst { // otherwise an attempt is under way, and the time is the end of its lease
		b.detail.RetryAt = lease.At
	}
	if b.Error == "" {
		b.failing = schema.EffectKey{Owner: row.Owner, ID: row.ID}
		b.FailingEffect = row.ID
		b.Error = lease.LastError
	}
}

// addHolder counts a parked message for which others wait. next is the first of them.
func (b *kindBacklog) addHolder(parked, next schema.EffectRow) {
	b.heldOwners = append(b.heldOwners, parked.Owner)
	b.detail.HeldKeys++
	if b.detail.HeldSince.IsZero() || next.CommittedAt.Before(b.detail.HeldSince) {
		b.detail.HeldSince = next.CommittedAt
		b.holder = schema.EffectKey{Owner: parked.Owner, ID: parked.ID}
	}
}

func (b *kindBacklog) addLater(timer schema.EffectRow) {
	b.detail.Later++
	if b.detail.Next.IsZero() || timer.NotBefore.Before(b.detail.Next) {
		b.detail.Next = timer.NotBefore
	}
}
