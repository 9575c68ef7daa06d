package outbox

import (
	"context"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/relay"
	relayrules "github.com/countersign/countersign/relay/rules"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

const (
	relayErrorColumns = "owner_key kind at relay effect_id attempts last_error through"
	effectTimeColumns = "owner_key effect_id accepted_at kind not_before phase committed_at"

	// hiddenRows is how many marks and leases are read of a kind that the backlog of other kinds hides.
	hiddenRows = 4
)

var (
	relayErrors       = table.NewQuery(schema.RelayLeaseTable, "", "at", table.Show(relayErrorColumns))
	relayErrorsOfKind = table.NewQuery(schema.RelayLeaseTable, "kind", "", table.Show(relayErrorColumns))
	firstQueuedTimes  = table.NewQuery(schema.OutboxTable, "owner_key phase", "", table.Show(effectTimeColumns))
	effectTimes       = table.With(schema.EffectByID, table.Show(effectTimeColumns))
	resolutions       = table.With(parkedByID, table.Show("owner_key effect_id resolved_at"))
	ownerNames        = table.With(ownerByKey, table.Show("owner_key owner_id"))
)

// outboxLeads are the rows that lead to pending effects. Each of them can be out of date.
type outboxLeads struct {
	marks  []schema.MarkRow
	leases []schema.RelayLeaseRow
	parked []schema.ParkedRow
	now    time.Time
}

// A kindBacklog is what was found of one kind of effects.
type kindBacklog struct {
	relay.Backlog
	detail          inspect.EffectDetail
	owners          map[int64]bool
	failed          map[int64]bool // those of them whose first effect has failed
	dueTimers       int            // that no claim has queued yet
	oldest, failing schema.EffectKey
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
	if isCut {
		if err := kinds.addHidden(ctx, db, leads.now); err != nil {
			return nil, err
		}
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
		b.detail.IsCut = isCut || len(leads.marks) == relay.MaxBacklog || len(leads.parked) == relay.MaxBacklog
		all = append(all, inspect.EffectBacklog{Backlog: b.Backlog, Detail: b.detail})
	}
	return all, nil
}

// readLeads reads the oldest leads of all kinds.
func readLeads(ctx context.Context, db driver.Reader) (outboxLeads, error) {
	marks := table.Find(allMarks, schema.MarkRow{At: math.MinInt64})
	leases := table.Find(relayErrors, schema.RelayLeaseRow{OwnerLease: relayrules.OwnerLease{At: time.UnixMicro(math.MinInt64)}})
	parked := table.Find(parkedAfter, schema.ParkedRow{ParkedAt: time.UnixMicro(math.MinInt64)})
	marks.Limit = relay.MaxBacklog
	leases.Limit = relay.MaxBacklog
	parked.Limit = relay.MaxBacklog
	if err := db.Read(ctx, &marks.Read, &leases.Read, &parked.Read); err != nil {
		return outboxLeads{}, err
	}
	now, err := db.Now(ctx)
	return outboxLeads{marks.Rows(), leases.Rows(), parked.Rows(), now}, err
}

// follow counts the effects that leads point to, and reports whether more owners can be waiting.
func (k kindBacklogs) follow(ctx context.Context, db driver.Reader, leads outboxLeads) (isCut bool, err error) {
	first := table.Find(firstQueuedTimes)
	first.Limit = 1
	timers := table.Find(effectTimes)
	parked := table.Find(effectTimes)
	asked := map[int64]bool{}
	ask := func(owner int64) bool {
		if !asked[owner] && len(asked) < relay.MaxBacklog {
			asked[owner] = true
			first.Add(schema.EffectRow{Owner: owner, Phase: schema.EffectQueued})
		}
		return asked[owner]
	}
	leaseOf := map[int64]relayrules.OwnerLease{}
	for _, row := range leads.leases {
		ask(row.Owner)
		leaseOf[row.Owner] = row.OwnerLease
	}
	dueMarks := 0
	for _, row := range leads.marks {
		isLater := row.Effect != "" && row.At > leads.now.UnixMicro()
		if !isLater {
			dueMarks++
		}
		if (isLater || ask(row.Owner)) && row.Effect != "" {
			timers.Add(schema.EffectRow{Owner: row.Owner, Effect: durable.Effect{ID: row.Effect}})
		}
	}
	for _, row := range leads.parked {
		parked.Add(schema.EffectRow{Owner: row.Owner, Effect: durable.Effect{ID: row.Effect}})
	}
	if err := db.Read(ctx, &first.Read, &timers.Read, &parked.Read); err != nil {
		return false, err
	}
	retriedAt, err := readRetries(ctx, db, first.Rows(), leaseOf)
	if err != nil {
		return false, err
	}
	for row := range first.Each {
		k.of(row.Kind).addWaiting(row, retriedAt[row.Owner])
		if lease := leaseOf[row.Owner]; lease.EffectID == row.ID && lease.LastError != "" {
			k.of(row.Kind).addFailed(row, lease)
		}
	}
	for row := range timers.Each {
		switch {
		case row.Phase != schema.EffectDelayed: // a claim has queued it, or it has a receipt
		case row.NotBefore.After(leads.now):
			k.of(row.Kind).addLater(row)
		default:
			k.of(row.Kind).addWaiting(row, time.Time{})
			k.of(row.Kind).dueTimers++
		}
	}
	for row := range parked.Each {
		if row.Phase == schema.EffectParked { // else somebody has recorded a receipt for it
			k.of(row.Kind).Parked++
		}
	}
	return max(len(asked), dueMarks) == relay.MaxBacklog, nil
}

// readRetries returns, by owner, when an operator has last retried the first effect. Only one that was tried before can have been parked.
func readRetries(ctx context.Context, db driver.Reader, first []schema.EffectRow, leaseOf map[int64]relayrules.OwnerLease) (map[int64]time.Time, error) {
	read := table.Find(resolutions)
	for _, row := range first {
		if leaseOf[row.Owner].IsRepeated(row.Effect) {
			read.Add(schema.ParkedRow{Owner: row.Owner, Effect: row.ID})
		}
	}
	if read.LookUps.Len() == 0 {
		return nil, nil
	}
	err := db.Read(ctx, &read.Read)
	retriedAt := map[int64]time.Time{}
	for row := range read.Each {
		retriedAt[row.Owner] = row.ResolvedAt
	}
	return retriedAt, err
}

// addHidden adds the first owners of the kinds of which none was among the oldest.
func (k kindBacklogs) addHidden(ctx context.Context, db driver.Reader, now time.Time) error {
	earliest, _, err := new(kindScanner).scan(ctx, db, thoroughScan)
	if err != nil {
		return err
	}
	marks := table.Find(marksOf)
	leases := table.Find(relayErrorsOfKind)
	marks.Limit = hiddenRows
	leases.Limit = hiddenRows
	for kind := range earliest {
		if b := k[kind]; b == nil || b.Owners == 0 {
			marks.Add(schema.MarkRow{Kind: kind})
			leases.Add(leaseOfKind(kind))
		}
	}
	if err := db.Read(ctx, &marks.Read, &leases.Read); err != nil {
		return err
	}
	due := slices.DeleteFunc(marks.Rows(), func(m schema.MarkRow) bool { return dueTime(m).After(now) })
	_, err = k.follow(ctx, db, outboxLeads{marks: due, leases: leases.Rows(), now: now})
	return err
}

// name reads the ids of the owners whose effects are reported.
func (k kindBacklogs) name(ctx context.Context, db driver.Reader) error {
	names := map[int64]string{}
	for _, b := range k {
		names[b.oldest.Owner] = ""
		names[b.failing.Owner] = ""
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

func (b *kindBacklog) addLater(timer schema.EffectRow) {
	b.detail.Later++
	if b.detail.Next.IsZero() || timer.NotBefore.Before(b.detail.Next) {
		b.detail.Next = timer.NotBefore
	}
}
