package outbox

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/relay"
	relayrules "github.com/countersign/countersign/relay/rules"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/ownerrows"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
	"github.com/countersign/countersign/store/internal/group"
)

var (
	// These are not [schema.LockOwner], whose rows would be cached. Millions of reserved owners would push out all
	// others.
	lockToSettle       = table.With(schema.LockOwner)
	lockToSettleIfFree = table.With(lockToSettle, table.SkipLocked)
	receiptIDs         = table.With(schema.ReceiptByID, table.Show("owner_key receipt_id"))
)

// SettleEffects implements [relay.Store].
func (r *Relays) SettleEffects(ctx context.Context, req relay.SettleEffects) (relay.Settled, error) {
	if err := r.check(ctx, req.Check()); err != nil {
		return relay.Settled{}, err
	}
	req.Results = slices.Clone(req.Results)
	s := &settlement{request: req, isOptimistic: r.batcher.IsRemote()}
	err := r.batcher.Execute(ctx, s)
	finishSettlement(ctx, r, req, s, err)
	if err != nil {
		return relay.Settled{}, err
	}
	return relay.Settled{Settlement: r.settlement}, nil
}

// SettleMany is [Relays.SettleEffects] for many owners in one transaction, which waits for no lock. It returns a
// verdict for each request. That is a [*store.BusyError] if another transaction holds the owner, or if the owner is
// gone. given has the publications of each request's lease, which saves a read.
func SettleMany(ctx context.Context, r *Relays, requests []relay.SettleEffects, given [][]relay.Publication) (verdicts []error, err error) {
	all := make([]*settlement, len(requests))
	for i, req := range requests {
		if err := r.check(ctx, req.Check()); err != nil {
			return nil, err
		}
		all[i] = &settlement{request: req, given: given[i], isOptimistic: r.batcher.IsRemote()}
	}
	if len(all) == 0 {
		return nil, nil
	}
	err = r.change(ctx, "settle", func(ctx context.Context, tx driver.Tx) error { return settle(ctx, tx, lockToSettleIfFree, all) })
	if err != nil {
		return nil, err
	}
	verdicts = make([]error, len(all))
	for i, s := range all {
		verdicts[i] = s.Err
		finishSettlement(ctx, r, s.request, s, s.Err)
	}
	return verdicts, nil
}

// finishSettlement follows the transaction. After an error it does not read s, which a batch may still use.
func finishSettlement(ctx context.Context, r *Relays, req relay.SettleEffects, s *settlement, err error) {
	wakesRelays := false
	switch _, isLost := errors.AsType[*relay.LeaseLostError](err); {
	case isLost:
		wakesRelays = r.isolation.leave(req.Lease, nil)
	case err != nil:
		return
	case req.Renew > 0:
		r.isolation.renew(req.Lease, s.owner.Lease.At)
	default:
		wakesRelays = r.isolation.leave(req.Lease, r.settlement) || s.owner.DueKind != ""
	}
	if err == nil {
		r.reportParks(ctx, req.Logger, s.parks)
	}
	if wakesRelays {
		r.changed(ownerrows.EffectsNotice)
	}
}

// A settlement is a request of a relay, and its result.
type settlement struct {
	group.Ticket
	request relay.SettleEffects
	given   []relay.Publication // of its lease, or nil

	// isOptimistic leaves out the look for receipts that have the ids of the results. A queued effect has no receipt,
	// so its id is taken only if a user has given it to the receipt of another effect. Then the insert fails, and the
	// driver repeats the transaction, which looks.
	isOptimistic bool

	txn.Outcome
	owner *settledOwner // nil if it was not locked
	parks []parkReport
}

// Partition implements [txn.Request].
func (s *settlement) Partition() string { return s.request.Owner }

// LockName implements [txn.Request].
func (s *settlement) LockName() string { return s.request.Owner }

// Bytes implements [group.Member].
func (s *settlement) Bytes() int { return 0 }

// UnknownOutcome implements [group.Member].
func (s *settlement) UnknownOutcome(err error) error {
	return &relay.UnknownOutcomeError{Op: "settle", Err: err}
}

func settleBatch(ctx context.Context, tx driver.Tx, all []*settlement) error {
	return settle(ctx, tx, lockToSettle, all)
}

// settle is the body of a transaction. It records the results, and decides which relay can claim each owner next.
func settle(ctx context.Context, tx driver.Tx, lock *table.Query[schema.OwnerRow], all []*settlement) error {
	owners, err := lockSettled(ctx, tx, lock, all)
	if err != nil {
		return err
	}
	if err := readRuns(ctx, tx, owners, all); err != nil {
		return err
	}
	now, err := tx.Now(ctx)
	if err != nil {
		return err
	}
	w := newEffectWrites(now)
	results := 0
	for _, s := range all {
		results += len(s.request.Results)
	}
	w.receipts.Grow(results)
	for _, s := range all {
		switch {
		case s.owner != nil:
			s.decide(w)
		case lock.Skip:
			s.Err = &store.BusyError{}
		default:
			s.Err = &relay.LeaseLostError{Lease: s.request.Lease}
		}
	}
	if err := w.write(ctx, tx); err != nil {
		return err
	}
	return routeSettled(ctx, tx, owners, w.now)
}

// lockSettled gives each settlement its owner, and returns the owners by their keys.
func lockSettled(ctx context.Context, tx driver.Tx, lock *table.Query[schema.OwnerRow], all []*settlement) (map[int64]*settledOwner, error) {
	locked := table.Find(lock)
	locked.Eager = !lock.Skip
	byID := make(map[string]*settledOwner, len(all))
	for _, s := range all {
		if _, isAsked := byID[s.request.Owner]; !isAsked {
			byID[s.request.Owner] = nil
			locked.Add(schema.OwnerRow{ID: s.request.Owner})
		}
	}
	if err := tx.Read(ctx, &locked.Read); err != nil {
		return nil, err
	}
	owners := make(map[int64]*settledOwner, len(byID))
	rows := make([]settledOwner, locked.Found.Len())
	for i := range rows {
		o := &rows[i]
		o.OwnerRow = locked.Row(i)
		owners[o.Key], byID[o.ID] = o, o
	}
	for _, s := range all {
		s.Outcome = txn.Outcome{}
		s.owner = byID[s.request.Owner]
		s.parks = nil
	}
	return owners, nil
}

// decide compares the lease, and records the results. It parks an effect whose id another effect's receipt has.
func (s *settlement) decide(w *effectWrites) {
	o, req := s.owner, s.request
	var other durable.Effect
	failed := o.find(req.Failed + req.Interrupted)
	if failed != nil {
		other = failed.effect()
	}
	lease, err := relayrules.Settle(&o.Lease, req, other, w.now)
	if s.Err = err; err != nil {
		return
	}
	s.HasWrites = true
	o.Lease = lease
	o.isSettled = true
	if len(req.Results) > 0 {
		distrustGiven(&o.OwnerRow)
	}
	park := func(e *effectState, reason string) {
		if e.Phase == schema.EffectQueued {
			s.parks = append(s.parks, w.park(&o.OwnerRow, e.effect(), reason))
			e.Phase = schema.EffectParked
		}
	}
	for _, result := range req.Results {
		switch e := o.find(result.EffectID); {
		case e == nil || e.Phase == 0: // it has a receipt
		case slices.Contains(o.takenIDs, e.ID):
			park(e, (&durable.IdentityConflictError{Kind: durable.ReceiptIdentity, Owner: o.ID, ID: e.ID}).Error())
		default:
			w.end(&o.OwnerRow, e.effect(), e.ID, result)
			e.Phase = 0
		}
	}
	if failed != nil && req.Failed != "" && req.Park {
		park(failed, lease.LastError)
	}
}

// routeSettled writes the queue entries. It reads only for the owners whose runs don't show their next effect.
func routeSettled(ctx context.Context, tx driver.Tx, owners map[int64]*settledOwner, now time.Time) error {
	var unknown []schema.OwnerRow
	for _, o := range owners {
		if _, isKnown := o.firstQueued(); o.isSettled && !isKnown {
			unknown = append(unknown, o.OwnerRow)
		}
	}
	behindRuns, err := ReadFirstQueued(ctx, tx, unknown)
	if err != nil {
		return err
	}
	entries := table.Update(schema.OwnerTable, ownerrows.SetQueueEntry)
	table.Grow(&entries.Write, len(owners))
	for _, key := range slices.Sorted(maps.Keys(owners)) {
		o := owners[key]
		if !o.isSettled {
			continue
		}
		first, isKnown := o.firstQueued()
		if !isKnown {
			first = behindRuns[key].Effect
		}
		if o.Route(first, now) && o.Lease.Relay == "" {
			tx.Notify(ownerrows.EffectsNotice)
		}
		if o.DueKind == "" && o.Lease.Relay == "" { // the next effect inherits no delay
			o.Lease = relayrules.OwnerLease{Epoch: o.Lease.Epoch, Through: o.Lease.Through}
		}
		entries.Add(o.OwnerRow)
	}
	return tx.Write(ctx, entries.Write)
}
