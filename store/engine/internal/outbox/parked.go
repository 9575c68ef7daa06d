package outbox

import (
	"cmp"
	"context"
	"encoding/hex"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/engine/internal/acts"
	"github.com/countersign/countersign/store/engine/internal/ownerrows"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var (
	effectsByID = table.With(schema.EffectByID, table.MaxBytes(durable.MaxPageBytes))
	parkedByID  = table.NewQuery(schema.ParkedTable, "owner_key effect_id", "")
	parkedAfter = table.NewQuery(schema.ParkedTable, "", "parked_at owner_key effect_id")
)

// RetryParked implements [relay.Operations].
func (r *Relays) RetryParked(ctx context.Context, req relay.ResolveParked) (relay.Settled, error) {
	if err := r.check(ctx, req.Check()); err != nil {
		return relay.Settled{}, err
	}
	return r.execute(ctx, &relayRequest{op: "retry parked", owner: req.Owner, resolve: &req})
}

// SkipParked implements [relay.Operations].
func (r *Relays) SkipParked(ctx context.Context, req relay.ResolveParked) (relay.Settled, error) {
	if err := r.check(ctx, req.Check()); err != nil {
		return relay.Settled{}, err
	}
	return r.execute(ctx, &relayRequest{op: "skip parked", owner: req.Owner, resolve: &req, skip: true})
}

func (d *relayDecisions) resolve(r *relayRequest, receipts []*ownerrows.Request) {
	s := &d.Owners[r.owner].Slice
	key := d.Owners[r.owner].Key
	at := slices.IndexFunc(d.parked, func(p schema.ParkedRow) bool {
		return p.Owner == key && p.Effect == r.resolve.EffectID && p.ResolvedAt.IsZero()
	})
	e, isPending := pendingEffect(s, r.resolve.EffectID)
	if s.Head == nil || at < 0 || !isPending {
		r.Err = &relay.NotParkedError{Owner: r.owner, EffectID: r.resolve.EffectID}
		return
	}
	for _, receipt := range receipts { // to skip it
		receipt.Decide(s)
		r.Err = receipt.Err
		if r.Err != nil {
			return
		}
	}
	r.HasWrites = true
	p := &d.parked[at]
	p.Operator = r.resolve.Operator
	p.Reason = r.resolve.Reason
	p.ResolvedAt = d.now
	d.resolved.Add(*p)
	subject := countersign.NewSubject(countersign.EffectSubject, r.owner, e.ID)
	if r.skip {
		d.acts = append(d.acts, acts.Record(d.now, p.Operator, p.Reason, "skip", subject))
		return
	}
	d.acts = append(d.acts, acts.Record(d.now, p.Operator, p.Reason, "retry", subject))
	d.writes.left = append(d.writes.left, schema.EffectRow{Owner: key, Effect: e, Phase: schema.EffectQueued})
	delete(d.runs, key)
	if d.leases[key] == nil {
		d.leases[key] = &schema.RelayLeaseRow{Owner: key}
	}
	d.leases[key].OwnerLease = d.leases[key].Retry(e)
	d.touched[key] = true
}

// ListParked implements [relay.Operations].
func (r *Relays) ListParked(ctx context.Context, req relay.ListParked) (relay.Page, error) {
	if err := r.check(ctx, req.Check()); err != nil {
		return relay.Page{}, err
	}
	after := schema.ParkedRow{ParkedAt: time.UnixMicro(math.MinInt64)}
	limit := cmp.Or(req.Limit, relay.DefaultPageLimit)
	if req.After != "" {
		var at int64
		var effect []byte
		if _, err := fmt.Sscanf(req.After, "%d.%d.%x", &at, &after.Owner, &effect); err != nil {
			return relay.Page{}, &countersign.MalformedError{Field: "after", Reason: "is not from another page"}
		}
		after.ParkedAt = time.UnixMicro(at)
		after.Effect = string(effect)
	}
	page := relay.Page{Parked: []relay.Parked{}}
	for {
		read := table.Find(parkedAfter, after)
		read.Limit = limit - len(page.Parked)
		if err := r.db.Read(ctx, &read.Read); err != nil {
			return relay.Page{}, err
		}
		rows := read.Rows()
		owners := table.Find(ownerByKey)
		effects := table.Find(effectsByID)
		for _, row := range rows {
			owners.Add(schema.OwnerRow{Key: row.Owner})
			effects.Add(schema.EffectRow{Owner: row.Owner, Effect: durable.Effect{ID: row.Effect}})
		}
		if err := r.db.Read(ctx, &owners.Read, &effects.Read); err != nil {
			return relay.Page{}, err
		}
		names := map[int64]string{}
		for row := range owners.Each {
			names[row.Key] = row.ID
		}
		found := map[schema.ParkedRow]schema.EffectRow{}
		for row := range effects.Each {
			found[schema.ParkedRow{Owner: row.Owner, Effect: row.ID}] = row
		}
		for _, row := range rows {
			e, known := found[schema.ParkedRow{Owner: row.Owner, Effect: row.Effect}]
			if !known && effects.Read.Cut() {
				page.Next = cursorOf(after)
				return page, nil
			}
			after = row
			if e.Phase == schema.EffectParked { // else somebody has recorded a receipt for it
				page.Parked = append(page.Parked, relay.Parked{Owner: names[row.Owner], Effect: e.Effect, ParkedAt: row.ParkedAt, Error: row.Error, Origin: e.Origin, Operator: row.Operator, Reason: row.Reason})
			}
		}
		if len(rows) < read.Limit {
			return page, nil
		}
		if len(page.Parked) == limit {
			page.Next = cursorOf(after)
			return page, nil
		}
	}
}

func cursorOf(p schema.ParkedRow) string {
	return fmt.Sprintf("%d.%d.%s", p.ParkedAt.UnixMicro(), p.Owner, hex.EncodeToString([]byte(p.Effect)))
}
