package owners

import (
	"context"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/relay"
	relayrules "github.com/countersign/countersign/relay/rules"
	"github.com/countersign/countersign/store/engine/internal/schema"
)

var (
	relayErrors = schema.RelayLeaseTable.Query("", "at").Show("owner_key effect_id attempts last_error")
	parkedKinds = schema.EffectByID.Show("kind phase")
)

// ReadBacklog implements [relay.Operations].
func (r *Relays) ReadBacklog(ctx context.Context) ([]relay.Backlog, error) {
	if err := r.check(ctx, nil); err != nil {
		return nil, err
	}
	marks := allMarks.Find(schema.MarkRow{At: math.MinInt64})
	leases := relayErrors.Find(schema.RelayLeaseRow{OwnerLease: relayrules.OwnerLease{At: time.UnixMicro(math.MinInt64)}})
	parked := parkedAfter.Find(schema.ParkedRow{ParkedAt: time.UnixMicro(math.MinInt64)})
	marks.Limit = relay.MaxBacklog
	leases.Limit = relay.MaxBacklog
	parked.Limit = relay.MaxBacklog
	if err := r.db.Read(ctx, &marks.Read, &leases.Read, &parked.Read); err != nil {
		return nil, err
	}
	first := firstQueued.Find()
	set := parkedKinds.Find()
	asked := map[int64]bool{}
	first.Limit = 1
	add := func(owner int64) {
		if !asked[owner] && len(asked) < relay.MaxBacklog {
			asked[owner] = true
			first.Add(schema.EffectRow{Owner: owner, Phase: schema.EffectQueued})
		}
	}
	lastErrors := map[schema.EffectKey]string{}
	for row := range leases.Each {
		add(row.Owner)
		lastErrors[schema.EffectKey{Owner: row.Owner, ID: row.EffectID}] = row.LastError
	}
	for row := range marks.Each {
		add(row.Owner)
	}
	for row := range parked.Each {
		set.Add(schema.EffectRow{Owner: row.Owner, Effect: durable.Effect{ID: row.Effect}})
	}
	if err := r.db.Read(ctx, &first.Read, &set.Read); err != nil {
		return nil, err
	}
	kinds := map[string]*relay.Backlog{}
	of := func(kind string) *relay.Backlog {
		if kinds[kind] == nil {
			kinds[kind] = &relay.Backlog{Kind: kind}
		}
		return kinds[kind]
	}
	failing := ownerByKey.Find()
	kindOf := map[int64]string{}
	for row := range first.Each {
		b := of(row.Kind)
		if why := lastErrors[schema.EffectKey{Owner: row.Owner, ID: row.ID}]; why != "" && b.Error == "" {
			b.FailingEffect = row.ID
			b.Error = why
			kindOf[row.Owner] = row.Kind
			failing.Add(schema.OwnerRow{Key: row.Owner})
		}
		b.Owners++
		if b.Since.IsZero() || row.CommittedAt.Before(b.Since) {
			b.Since = row.CommittedAt
		}
	}
	for row := range set.Each {
		if row.Phase == schema.EffectParked { // else somebody has recorded a receipt for it
			of(row.Kind).Parked++
		}
	}
	if err := r.db.Read(ctx, &failing.Read); err != nil {
		return nil, err
	}
	for row := range failing.Each {
		of(kindOf[row.Key]).FailingOwner = row.ID
	}
	all := []relay.Backlog{}
	for _, kind := range slices.Sorted(maps.Keys(kinds)) {
		all = append(all, *kinds[kind])
	}
	return all, nil
}
