package outbox

import (
	"cmp"
	"slices"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/isolation"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/engine/internal/schema"
)

// suspectsPerClaim is how many owners with a risk a claim tries. It leases one at most, but some may be locked.
const suspectsPerClaim = 4

// lastRiskOf returns the risk of the effect that the owner's last lease began with, and its lost attempts. That effect
// is nearly always still the first one.
func lastRiskOf(owner schema.OwnerRow, req relay.ClaimEffects) (risk isolation.Risk, lost int) {
	lease := owner.Lease.Begin(durable.Effect{ID: owner.Lease.EffectID})
	return riskOf(lease, attemptLimitOf(owner, lease, req.AttemptLimit)), lease.LostAttempts()
}

// choose returns the candidates of a claim: first some suspects, the most likely to be healthy first, and then ordinary
// owners. It leaves out those that could not run now, so that they cost no transaction and hide no others. The
// transaction decides again, on the rows that it has locked.
func (r *Relays) choose(due *dueOwners, req relay.ClaimEffects) (found []schema.OwnerRow) {
	if !req.SeparateSuspects {
		return due.choose(req)
	}
	r.isolation.beginClaim(due.now)
	slices.SortFunc(due.suspects, func(a, b schema.OwnerRow) int {
		riskA, lostA := lastRiskOf(a, req)
		riskB, lostB := lastRiskOf(b, req)
		return cmp.Or(cmp.Compare(riskA, riskB), cmp.Compare(lostA, lostB), a.Lease.At.Compare(b.Lease.At), cmp.Compare(a.Key, b.Key))
	})
	for _, owner := range due.suspects {
		hasRoom := len(found) < suspectsPerClaim && roomOf(req.KindLimits, owner.Kind(), req.Owners) > 0
		if risk, _ := lastRiskOf(owner, req); hasRoom && r.isolation.isWorthLocking(risk, leaseLength(req)) {
			found = append(found, owner)
		}
		due.next = min(due.next, askAgain)
	}
	if !r.isolation.isWorthLocking(isolation.Ordinary, leaseLength(req)) {
		due.next = min(due.next, askAgain)
		due.hasMore = false // a larger page would not help
		return found
	}
	return slices.Insert(due.choose(req), 0, found...)
}

func leaseLength(req relay.ClaimEffects) time.Duration { return cmp.Or(req.Lease, relay.DefaultLease) }

// admit reports whether the chosen effects of an owner may run now. If so, their lease counts as running.
func (c *effectClaim) admit(owner string, chosen choice) bool {
	lease := relay.Lease{Owner: owner, Epoch: chosen.lease.Epoch}
	return !c.request.SeparateSuspects || c.isolation.enter(lease, chosen.risk, leaseLength(c.request), chosen.lease.At)
}
