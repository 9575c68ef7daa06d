package outbox

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/countersign/countersign/durable"
	ownerrules "github.com/countersign/countersign/durable/rules"
	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/relay"
	relayrules "github.com/countersign/countersign/relay/rules"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/ownerrows"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
	"github.com/countersign/countersign/store/internal/group"
)

var queuedEffects = table.NewQuery(schema.OutboxTable, "owner_key phase", "", table.Show("owner_key effect_id accepted_at kind"))

// SettleEffects implements [relay.Store].
func (r *Relays) SettleEffects(ctx context.Context, req relay.SettleEffects) (relay.Settled, error) {
	if err := r.check(ctx, req.Check()); err != nil {
		return relay.Settled{}, err
	}
	req.Results = slices.Clone(req.Results)
	request := &relayRequest{op: "settle", owner: req.Owner, settle: req, isOptimistic: r.batcher.IsRemote()}
	settled, err := r.execute(ctx, request)
	_, isLost := errors.AsType[*relay.LeaseLostError](err)
	switch {
	case err == nil && req.Renew > 0:
		r.isolation.renew(req.Lease, request.leaseEnd)
	case err == nil || isLost:
		if r.isolation.leave(req.Lease, settled.Settlement) {
			r.changed(ownerrows.EffectsNotice)
		}
	}
	return settled, err
}

func (r *Relays) execute(ctx context.Context, req *relayRequest) (relay.Settled, error) {
	if err := r.batcher.Execute(ctx, req); err != nil {
		return relay.Settled{}, err
	}
	reportParks(ctx, req.settle.Logger, req.parks)
	if req.more {
		r.changed(ownerrows.EffectsNotice)
	}
	return relay.Settled{Settlement: r.settlement}, nil
}

// A relayRequest settles the effects of an owner, or is an operator's.
type relayRequest struct {
	group.Ticket
	op      string
	owner   string
	settle  relay.SettleEffects
	resolve *relay.ResolveParked // instead
	skip    bool

	isOptimistic bool // see touch; only until its first transaction

	txn.Outcome
	more     bool      // there are more effects to publish
	leaseEnd time.Time // after a renewal
	parks    []parkReport
}

// Partition implements [txn.Request].
func (r *relayRequest) Partition() string { return r.owner }

// LockName implements [txn.Request].
func (r *relayRequest) LockName() string { return r.owner }

// Bytes implements [group.Member].
func (r *relayRequest) Bytes() int { return 0 }

// UnknownOutcome implements [group.Member].
func (r *relayRequest) UnknownOutcome(err error) error {
	return &relay.UnknownOutcomeError{Op: r.op, Err: err}
}

// results returns what becomes of effects.
func (r *relayRequest) results() []relay.Result {
	switch {
	case r.resolve == nil:
		return r.settle.Results
	case r.skip:
		return []relay.Result{{EffectID: r.resolve.EffectID, Outcome: durable.Rejected}}
	}
	return nil
}

// others returns the effects that a request needs, and that get no receipt.
func (r *relayRequest) others() []string {
	switch {
	case r.resolve != nil:
		return []string{r.resolve.EffectID}
	case r.settle.Failed+r.settle.Interrupted != "":
		return []string{r.settle.Failed + r.settle.Interrupted}
	}
	return nil
}

// executeRelays records receipts with the rules of owners, and then decides which relay can claim the owner next.
func executeRelays(known *txn.RowCache) txn.ExecuteFunc[*relayRequest] {
	return func(ctx context.Context, tx driver.Tx, requests []*relayRequest) error {
		b := &ownerrows.Batch{Rows: known, IsEager: true}
		for _, r := range requests {
			r.Err = nil
			r.HasWrites = false
			r.more = false
			r.parks = nil
			b.Requests = append(b.Requests, &ownerrows.Request{Touch: r.touch(), Rule: lockOnly}) // also if there are no receipts
			r.isOptimistic = false
		}
		if err := b.Read(ctx, tx); err != nil {
			return err
		}
		leases := table.Find(relayLeaseOf)
		parked := table.Find(parkedByID)
		for _, o := range b.Order {
			if o.Slice.Head != nil {
				leases.Add(schema.RelayLeaseRow{Owner: o.Key})
			}
		}
		for _, r := range requests {
			if r.resolve != nil {
				parked.Add(schema.ParkedRow{Owner: b.Owners[r.owner].Key, Effect: r.resolve.EffectID})
			}
		}
		queued := findRuns(b, requests)
		if err := tx.Read(ctx, &leases.Read, &parked.Read, &queued.Read); err != nil {
			return err
		}
		runs, err := takeRuns(ctx, tx, b, requests, queued)
		if err != nil {
			return err
		}
		now, err := tx.Now(ctx)
		if err != nil {
			return err
		}
		d := &relayDecisions{
			Batch:    b,
			now:      eventrules.Microseconds(now),
			leases:   map[int64]*schema.RelayLeaseRow{},
			touched:  map[int64]bool{},
			runs:     runs,
			parked:   parked.Rows(),
			writes:   newRelayWrites(),
			resolved: table.Put(schema.ParkedTable),
		}
		for row := range leases.Each {
			d.leases[row.Owner] = &row
		}
		for _, r := range requests {
			receipts := r.receipts()
			b.Requests = append(b.Requests, receipts...)
			if r.resolve != nil {
				d.resolve(r, receipts)
			} else {
				d.settle(r, receipts)
			}
		}
		return d.write(ctx, tx, requests)
	}
}

func lockOnly(ownerrules.Slice) (ownerrules.Plan, error) { return ownerrules.Plan{}, nil }

// receipts returns a request for the receipt of each result. Its fence is the current one.
func (r *relayRequest) receipts() []*ownerrows.Request {
	all := make([]*ownerrows.Request, len(r.results()))
	for i, res := range r.results() {
		all[i] = &ownerrows.Request{Touch: ownerrules.Touch{Owner: r.owner}, Rule: func(s ownerrules.Slice) (ownerrules.Plan, error) {
			req := durable.RecordReceipt{Owner: r.owner, Receipt: durable.TerminalReceipt{
				ID: res.EffectID, EffectID: res.EffectID, Outcome: res.Outcome, Payload: durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: []byte{}},
			}}
			if s.Head != nil {
				req.Fence = s.Head.Fence
			}
			return ownerrules.DecideReceipt(s, req)
		}}
	}
	return all
}

// relayDecisions are the decisions about the requests of a transaction.
type relayDecisions struct {
	*ownerrows.Batch
	now      time.Time
	leases   map[int64]*schema.RelayLeaseRow // of the owners
	runs     map[int64]run                   // an owner loses its run if an effect is parked or queued again
	parked   []schema.ParkedRow
	writes   *relayWrites
	resolved *table.Write[schema.ParkedRow]
	acts     []driver.Write
	touched  map[int64]bool // owners whose lease has changed
}

// receive records the receipts of effects. If the receipt of one can't be recorded, because its id was used for
// another effect, it is parked.
func (d *relayDecisions) receive(r *relayRequest, receipts []*ownerrows.Request) {
	s := &d.Owners[r.owner].Slice
	key := d.Owners[r.owner].Key
	for i, receipt := range receipts {
		receipt.Decide(s)
		result := r.results()[i]
		e, isPending := pendingEffect(s, result.EffectID)
		switch {
		case isPending && receipt.Err != nil:
			d.park(r, e, receipt.Err.Error())
		case receipt.Writes() && result.Outcome == durable.Rejected && result.Reason != "":
			d.writes.reject(schema.EffectKey{Owner: key, ID: result.EffectID}, result.Reason, d.now)
		}
	}
}

func (d *relayDecisions) park(r *relayRequest, e durable.Effect, reason string) {
	d.writes.park(schema.EffectRow{Owner: d.Owners[r.owner].Key, Effect: e}, reason, d.now)
	delete(d.runs, d.Owners[r.owner].Key)
	r.parks = append(r.parks, parkReport{r.owner, e.ID, reason})
}

func (d *relayDecisions) settle(r *relayRequest, receipts []*ownerrows.Request) {
	s := &d.Owners[r.owner].Slice
	key := d.Owners[r.owner].Key
	if s.Head == nil {
		r.Err = &relay.LeaseLostError{Lease: r.settle.Lease}
		return
	}
	lease := d.leases[key]
	var before *relayrules.OwnerLease
	if lease != nil {
		before = &lease.OwnerLease
	}
	next, err := relayrules.Settle(before, r.settle, s.Effects[r.settle.Failed+r.settle.Interrupted], d.now)
	r.Err = err
	if err != nil {
		return
	}
	r.HasWrites = true
	r.leaseEnd = next.At
	d.receive(r, receipts)
	if e, isPending := pendingEffect(s, r.settle.Failed); isPending && r.settle.Park {
		d.park(r, e, next.LastError)
	}
	lease.OwnerLease = next
	d.touched[key] = true
}

// write writes the receipts, and then which relay can claim the owner next.
func (d *relayDecisions) write(ctx context.Context, tx driver.Tx, requests []*relayRequest) error {
	if err := d.Write(ctx, tx, d.now); err != nil {
		return err
	}
	if err := d.writes.write(ctx, tx, append(d.acts, d.resolved.Write)...); err != nil {
		return err
	}
	left, err := d.findFirstPending(ctx, tx)
	if err != nil {
		return err
	}
	leases := table.Put(schema.RelayLeaseTable)
	for _, key := range slices.Sorted(maps.Keys(d.touched)) {
		lease, wakesRelays := routeLease(d.leases[key].OwnerLease, left[key], d.now)
		if wakesRelays {
			tx.Notify(ownerrows.EffectsNotice)
		}
		leases.Add(schema.RelayLeaseRow{Owner: key, OwnerLease: lease})
	}
	for _, r := range requests {
		r.more = left[d.Owners[r.owner].Key].ID != ""
	}
	return tx.Write(ctx, leases.Write)
}
