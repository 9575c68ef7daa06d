package sqlstore

import (
	"context"
	"time"

	"github.com/countersign/countersign/durable"
	ownerrules "github.com/countersign/countersign/durable/rules"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/relay/rules"
	"github.com/countersign/countersign/store"
)

var _ store.EffectStore = (*Store)(nil)

// SettleEffects implements [store.EffectStore]. It commits the receipts and the lease together under the owner's lock,
// so it waits for that owner's commits, but not for other owners. Each result costs three statements.
//
// The store has no [relay.Operations]. This query lists the effects that were parked:
//
//	SELECT owner, effect, reason FROM parked_effects JOIN outbox USING (owner) WHERE id = effect AND receipt IS NULL
//
// This statement retries one of them. It gets new attempts, and is marked as repeated:
//
//	DELETE FROM parked_effects WHERE owner = $1 AND effect = $2
//
// To give a parked effect up, call [Store.RecordReceipt] with the outcome [durable.Rejected].
func (s *Store) SettleEffects(ctx context.Context, req relay.SettleEffects) (relay.Settled, error) {
	unknown := func(err error) error { return &relay.UnknownOutcomeError{Op: "settle", Err: err} }
	err := s.write(ctx, req.Check(), unknown, func(t *txn) error {
		slice, err := t.lockOwner(touchSettlement(req))
		if err != nil {
			return err
		}
		slice.Now = s.now()
		return t.settleEffects(slice, req)
	})
	return relay.Settled{}, err
}

// unfinishedEffect returns the id of the effect that has failed or was interrupted, or "". A request has at most one.
func unfinishedEffect(req relay.SettleEffects) string { return req.Failed + req.Interrupted }

// touchSettlement lists the records that a settlement depends on. A relay's receipt has the id of its effect.
func touchSettlement(req relay.SettleEffects) ownerrules.Touch {
	touch := ownerrules.Touch{Owner: req.Owner}
	for _, result := range req.Results {
		touch.Effects = append(touch.Effects, result.EffectID)
		touch.Receipts = append(touch.Receipts, result.EffectID)
	}
	if id := unfinishedEffect(req); id != "" {
		touch.Effects = append(touch.Effects, id)
	}
	return touch
}

func (t *txn) settleEffects(slice ownerrules.Slice, req relay.SettleEffects) error {
	held, err := t.findLease(req.Owner)
	if err != nil {
		return err
	}
	lease, err := rules.Settle(&held, req, slice.Effects[unfinishedEffect(req)], slice.Now)
	if err != nil {
		return err
	}
	for _, result := range req.Results {
		if !isPending(slice, result.EffectID) { // a renewal or the application has recorded its receipt already
			continue
		}
		plan, refusal := ownerrules.DecideReceipt(slice, receiptFor(*slice.Head, result))
		if refusal == nil {
			err = t.writePlan(plan, slice.Now)
		} else { // the application has used the id for another receipt, so this effect would be published for ever
			lease, err = t.park(req.Owner, lease, slice.Effects[result.EffectID], refusal.Error(), slice.Now)
		}
		if err != nil {
			return err
		}
	}
	switch {
	case req.Failed == "":
	case !isPending(slice, req.Failed): // the application has ended it, so only effects behind it can inherit the pause
		behind, err := t.dueEffects(req.Owner, slice.Now, 1)
		if err != nil {
			return err
		}
		if len(behind) == 0 {
			lease.At = slice.Now
		}
	case req.Park:
		if lease, err = t.park(req.Owner, lease, slice.Effects[req.Failed], lease.LastError, slice.Now); err != nil {
			return err
		}
	}
	return t.saveLease(req.Owner, lease)
}

// isPending reports whether an effect exists and has no receipt.
func isPending(slice ownerrules.Slice, id string) bool {
	_, exists := slice.Effects[id]
	return exists && slice.ReceiptOf[id] == ""
}

// receiptFor returns the request that records a relay's result under the owner's current fence.
func receiptFor(head durable.Head, result relay.Result) durable.RecordReceipt {
	return durable.RecordReceipt{Owner: head.Owner, Fence: head.Fence, Receipt: durable.TerminalReceipt{
		ID:       result.EffectID,
		EffectID: result.EffectID,
		Outcome:  result.Outcome,
		Payload:  durable.Payload{SchemaVersion: 1, CodecVersion: 1},
	}}
}

// park hides an effect from relays, and returns the lease to save. That lease is already prepared for a retry of the
// effect, so an operator only has to delete one row.
func (t *txn) park(owner string, lease rules.OwnerLease, e durable.Effect, reason string, now time.Time) (rules.OwnerLease, error) {
	err := t.exec(`INSERT INTO parked_effects (owner, effect, parked_at, reason) VALUES ($1, $2, $3, $4) ON CONFLICT DO NOTHING`,
		owner, e.ID, timeColumn{&now}, reason)
	return lease.Retry(e), err
}

// findLease returns the zero lease for an owner that was never claimed.
func (t *txn) findLease(owner string) (rules.OwnerLease, error) {
	fields := func(lease *rules.OwnerLease) []any { return []any{jsonColumn{lease}} }
	lease, err := queryRow(t, fields, `SELECT state FROM relay_leases WHERE owner = $1`, owner)
	if lease == nil {
		return rules.OwnerLease{}, err
	}
	return *lease, nil
}

func (t *txn) saveLease(owner string, lease rules.OwnerLease) error {
	return t.exec(`INSERT INTO relay_leases (owner, free_at, state) VALUES ($1, $2, $3)
		ON CONFLICT (owner) DO UPDATE SET free_at = $2, state = $3`, owner, timeColumn{&lease.At}, jsonColumn{lease})
}
