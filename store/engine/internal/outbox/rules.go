package outbox

import (
	"math"
	"slices"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/isolation"
	"github.com/countersign/countersign/internal/telemetry"
	"github.com/countersign/countersign/relay"
	relayrules "github.com/countersign/countersign/relay/rules"
	"github.com/countersign/countersign/store/engine/internal/schema"
)

// The decisions in this file are pure functions of rows, a request and the store's time.

// A choice is what a claim does with one owner.
type choice struct {
	lease       relayrules.OwnerLease // to store
	effects     []schema.EffectRow    // for the relay to publish, in order; none if it does not get the owner
	risk        isolation.Risk        // of these effects
	parked      *schema.EffectRow     // the first effect, if it has no attempts left
	reason      string                // why that is parked
	wakesRelays bool                  // the owner is left for another claim
}

// chooseEffects decides what a relay gets of an owner that no relay holds. queued are the owner's first queued effects.
// isCut says that the read has ended early, so that there may be more.
func chooseEffects(owner schema.OwnerRow, queued []schema.EffectRow, isCut bool, req relay.ClaimEffects, now time.Time) choice {
	c := choice{lease: owner.Lease}
	if held := slices.IndexFunc(queued, func(row schema.EffectRow) bool { return owner.IsHeld(row.Effect) }); held >= 0 {
		queued, isCut = queued[:held], false
	}
	if len(queued) > 0 {
		c.lease = c.lease.Begin(queued[0].Effect)
		req.AttemptLimit = attemptLimitOf(owner, c.lease, req.AttemptLimit)
	}
	if len(queued) > 0 && serves(req, c.lease.Kind) && c.lease.IsExhausted(req.AttemptLimit) {
		c.parked = &queued[0]
		c.reason = c.lease.Reason()
		queued = queued[1:]
		if owner.HasKey() && owner.HeldAt == 0 { // it will hold its key
			queued, isCut = nil, false
		}
		if len(queued) > 0 {
			c.lease = c.lease.Begin(queued[0].Effect)
		}
	}
	n := 0
	for n < len(queued) && n < c.lease.Limit(queued[0].Effect, req) && serves(req, queued[n].Kind) {
		n++
	}
	switch {
	case len(queued) == 0 && !isCut: // a relay whose lease has ended can still settle it
		c.lease.At = time.Time{}
	case n == 0: // another relay has the kind of the first effect, or it must be looked at again
		c.lease.At = now
		c.wakesRelays = true
	default:
		c.risk = riskOf(c.lease, req.AttemptLimit)
		c.lease = c.lease.Claim(req, []durable.Effect{queued[n-1].Effect}, now) // only the last one counts
		c.effects = queued[:n]
	}
	return c
}

// attemptLimitOf returns the attempt limit for an owner. A message is never parked for failures of its publisher, but
// it is if many attempts in a row were lost: then it probably kills its relays. lease is a result of Begin.
func attemptLimitOf(owner schema.OwnerRow, lease relayrules.OwnerLease, limit int) int {
	if !owner.IsReserved() {
		return limit
	}
	notCounted := lease.Attempts - lease.LostAttempts()
	return notCounted + min(max(limit, relay.DefaultAttemptLimit), math.MaxInt-notCounted)
}

// riskOf returns the risk of an owner's first effect. lease is a result of Begin.
func riskOf(lease relayrules.OwnerLease, attemptLimit int) isolation.Risk {
	lost := lease.LostAttempts()
	switch {
	case lost == 0 || lease.IsExhausted(attemptLimit): // parking it is harmless
		return isolation.Ordinary
	case lost > 2: // effects have many more attempts than jobs, so the last one is too many crashes away
		return isolation.Alone
	}
	isLast := lease.Attempts+1 == attemptLimit
	return isolation.RiskOfTakeover(lost, isLast)
}

func serves(req relay.ClaimEffects, kind string) bool {
	return len(req.Kinds) == 0 || slices.Contains(req.Kinds, kind)
}

// claimed returns the chosen effects as the relay gets them.
func (c choice) claimed(storeID, owner string, labels effectLabels) relay.Claimed {
	claimed := relay.Claimed{Lease: relay.Lease{Owner: owner, Epoch: c.lease.Epoch}, Publications: make([]relay.Publication, 0, len(c.effects))}
	for i := range c.effects {
		row := &c.effects[i]
		p := relay.Publication{
			ID:          relayrules.PublicationID(storeID, owner, row.ID),
			Owner:       owner,
			Effect:      row.Effect,
			Attempt:     1,
			Repeated:    c.lease.IsRepeated(row.Effect),
			CommittedAt: row.CommittedAt,
			Label:       labels.toPassOn(owner, *row),
		}
		p.Trace, p.Meta = telemetry.SplitMeta(row.TraceAndMeta)
		if i == 0 { // the lease counts only the attempts of the first effect
			p.Attempt = c.lease.Attempts
		}
		claimed.Publications = append(claimed.Publications, p)
	}
	return claimed
}

// entry returns the queue entry that the choice leaves.
func (c choice) entry(heldAt uint64) schema.QueueEntry {
	entry := schema.QueueEntry{Lease: c.lease, HeldAt: heldAt}
	if !c.lease.At.IsZero() {
		entry.DueKind = schema.DueKindOf(c.lease.Kind)
	}
	return entry
}

// decideDelay decides about an operator's request to end the delay of an effect. first is the id of the owner's first queued effect.
//
// That is usually the one that has failed. But a parked effect that was retried since comes before it, and after a receipt from
// elsewhere the next effect inherits the delay. Both wait for nothing else, so their delay can be ended too.
func decideDelay(e schema.EffectRow, first string, entry schema.QueueEntry, now time.Time) inspect.DelayResult {
	var outcome inspect.DelayOutcome
	switch {
	case e.Phase == schema.EffectParked:
		outcome = inspect.EffectIsParked
	case e.Phase == schema.EffectDelayed && e.NotBefore.After(now):
		outcome = inspect.EffectIsTimer
	case e.Phase != schema.EffectQueued && e.Phase != schema.EffectDelayed:
		outcome = inspect.EffectHasEnded
	case entry.IsHeld(e.Effect):
		outcome = inspect.EffectIsHeld
	case entry.IsLeased(now):
		outcome = inspect.EffectIsLeased
	case !entry.IsDelayed(now):
		outcome = inspect.EffectIsDue
	case first != "" && e.ID != first && e.ID != entry.Lease.EffectID:
		return inspect.DelayResult{Outcome: inspect.EffectIsBehind, First: first}
	default:
		outcome = inspect.DelayEnded
	}
	return inspect.DelayResult{Outcome: outcome}
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// keepOperator returns the row of a newly parked effect, with the operator who has retried it before.
func keepOperator(row schema.ParkedRow, before []schema.ParkedRow) schema.ParkedRow {
	for _, old := range before {
		if old.Owner == row.Owner && old.Effect == row.Effect {
			row.Operator = old.Operator
			row.Reason = old.Reason
		}
	}
	return row
}
