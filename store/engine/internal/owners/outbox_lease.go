package owners

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/countersign/countersign/durable"
	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/relay"
	relayrules "github.com/countersign/countersign/relay/rules"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
)

var queuedWhole = schema.OutboxTable.Query("owner_key phase", "").With(func(q *driver.Query) { q.MaxBytes = durable.MaxPageBytes })

// An effectClaim is a transaction that leases owners to a relay.
type effectClaim struct {
	request relay.ClaimEffects
	storeID string
	claimed []relay.Claimed
	held    int // owners that somebody else has locked, or whose time has not quite come
}

func (c *effectClaim) execute(ctx context.Context, tx driver.Tx, found []candidate) error {
	owners, known, delayed := ownerIfNotHeld.Find(), relayLeaseOf.Find(), delayedByID.Find()
	for _, s := range found {
		owners.Add(schema.OwnerRow{Key: s.owner})
		known.Add(schema.RelayLeaseRow{Owner: s.owner})
		for _, m := range s.marks {
			if m.Effect != "" {
				delayed.Add(schema.EffectRow{Owner: s.owner, Effect: durable.Effect{ID: m.Effect}})
			}
		}
	}
	if err := tx.Read(ctx, &owners.Read, &known.Read, &delayed.Read); err != nil {
		return err
	}
	now, err := tx.Now(ctx)
	if err != nil {
		return err
	}
	now = eventrules.Microseconds(now)
	names, leases := map[int64]string{}, map[int64]*schema.RelayLeaseRow{}
	isErased := map[int64]bool{} // the effects of such an owner may not be deleted yet
	for row := range owners.Each {
		names[row.Key] = row.ID
		isErased[row.Key] = row.Closed == schema.OwnerErased
	}
	for row := range known.Each {
		leases[row.Owner] = &row
	}
	due, early := schema.OutboxTable.Update(moveEffect), map[schema.EffectKey]bool{}
	for row := range delayed.Each {
		switch {
		case names[row.Owner] == "" || isErased[row.Owner] || row.Phase != schema.EffectDelayed:
		case row.NotBefore.After(now): // this clock is a little behind the one that has looked
			early[schema.EffectKey{Owner: row.Owner, ID: row.ID}] = true
		default:
			row.Phase = schema.EffectQueued
			due.Add(row)
		}
	}
	ended := schema.RelayLeaseTable.Delete()
	var free []int64
	var rerouted []int64 // their marks are deleted, and their leases have another kind
	for _, s := range found {
		if names[s.owner] == "" {
			c.held++
			continue
		}
		if isErased[s.owner] {
			ended.Add(schema.RelayLeaseRow{Owner: s.owner})
			continue
		}
		if leases[s.owner] == nil {
			leases[s.owner] = &schema.RelayLeaseRow{Owner: s.owner}
		}
		if !leases[s.owner].At.After(now) {
			free = append(free, s.owner)
		} else if slices.ContainsFunc(s.marks, func(m schema.MarkRow) bool { return m.Kind != leases[s.owner].Kind }) {
			rerouted = append(rerouted, s.owner)
		}
	}
	if err := tx.Write(ctx, due.Write, ended.Write); err != nil {
		return err
	}
	if err := routeOwners(ctx, tx, rerouted); err != nil {
		return err
	}
	w := newRelayWrites()
	behind, err := c.lease(ctx, tx, w, free, names, leases, now)
	if err != nil {
		return err
	}
	seen := schema.MarkTable.Delete()
	for _, s := range found {
		if names[s.owner] == "" || slices.Contains(behind, s.owner) {
			continue
		}
		kept := false
		for _, m := range s.marks {
			if early[schema.EffectKey{Owner: m.Owner, ID: m.Effect}] {
				kept = true
			} else {
				seen.Add(m)
			}
		}
		if kept {
			c.held++
		}
	}
	return w.write(ctx, tx, seen.Write)
}

// lease leases the owners that have something for this relay, with their first effects. It returns those that it has not
// looked at, because the effects of the others are large enough.
func (c *effectClaim) lease(ctx context.Context, tx driver.Tx, w *relayWrites, free []int64, names map[int64]string, leases map[int64]*schema.RelayLeaseRow, now time.Time) (behind []int64, err error) {
	queued := queuedWhole.Find()
	queued.Limit = cmp.Or(c.request.Effects, relay.MaxEffects) + 1 // one more, if the first one is parked
	for _, owner := range free {
		queued.Add(schema.EffectRow{Owner: owner, Phase: schema.EffectQueued})
	}
	if err := tx.Read(ctx, &queued.Read); err != nil {
		return nil, err
	}
	lines := map[int64][]schema.EffectRow{}
	last := int64(0) // the owner of whose effects only some were read
	for row := range queued.Each {
		lines[row.Owner], last = append(lines[row.Owner], row), row.Owner
	}
	if queued.Cut() {
		n := slices.Index(free, last) + 1
		free, behind = free[:n], free[n:]
	} else {
		last = 0
	}
	for _, owner := range free {
		lease, line := leases[owner], lines[owner]
		if len(line) > 0 {
			lease.OwnerLease = lease.Begin(line[0].Effect)
		}
		if len(line) > 0 && c.serves(lease.Kind) && lease.IsExhausted(c.request.AttemptLimit) {
			w.park(line[0], lease.Reason(), now)
			if line = line[1:]; len(line) > 0 {
				lease.OwnerLease = lease.Begin(line[0].Effect)
			}
		}
		var effects []durable.Effect
		for n := 0; n < len(line) && n < lease.Limit(line[0].Effect, c.request) && c.serves(line[n].Kind); n++ {
			effects = append(effects, line[n].Effect)
		}
		switch {
		case len(line) == 0 && owner != last: // a relay whose lease has ended can still settle it
			lease.At = time.Time{}
		case len(effects) == 0: // another relay has the kind of the first effect, or it must be looked at again
			lease.At = now
			tx.Notify(effectsNotice)
		default:
			c.claimed = append(c.claimed, c.claim(lease, names[owner], effects, line, now))
		}
		w.leases.Add(*lease)
	}
	return behind, nil
}

func (c *effectClaim) serves(kind string) bool {
	return len(c.request.Kinds) == 0 || slices.Contains(c.request.Kinds, kind)
}

func (c *effectClaim) claim(lease *schema.RelayLeaseRow, owner string, effects []durable.Effect, line []schema.EffectRow, now time.Time) relay.Claimed {
	before := lease.OwnerLease
	lease.OwnerLease = lease.Claim(c.request, effects, now)
	claimed := relay.Claimed{Lease: relay.Lease{Owner: owner, Epoch: lease.Epoch}}
	for i, e := range effects {
		p := relay.Publication{ID: relayrules.PublicationID(c.storeID, owner, e.ID), Owner: owner, Effect: e, Attempt: 1, Repeated: before.IsRepeated(e), Trace: line[i].Trace}
		if i == 0 {
			p.Attempt = lease.Attempts
		}
		claimed.Publications = append(claimed.Publications, p)
	}
	return claimed
}
