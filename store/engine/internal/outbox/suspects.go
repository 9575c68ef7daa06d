package outbox

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/countersign/countersign/internal/isolation"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
)

// suspectsPerClaim is how many owners with a risk a claim tries. It leases one at most, but some may be locked.
const suspectsPerClaim = 4

// A riskyOwner is due, and its first effect has a risk.
type riskyOwner struct {
	schema.OwnerRow
	lostAttempts int
	risk         isolation.Risk
}

// chooseSeparately returns the candidates of a claim that separates suspects: first some owners with a risk, and then
// ordinary ones. It leaves out those that could not run now, so that they cost no transaction and hide no others. The
// transaction decides again, on the rows that it has locked.
func (r *Relays) chooseSeparately(ctx context.Context, due *dueOwners, req relay.ClaimEffects) ([]schema.OwnerRow, error) {
	r.isolation.beginClaim(due.now)
	risky, err := readRisks(ctx, r.db, due.takenOver, req)
	if err != nil {
		return nil, err
	}
	var found []schema.OwnerRow
	isRisky := make(map[int64]bool, len(risky))
	for _, o := range risky {
		isRisky[o.Key] = true
		hasRoom := len(found) < suspectsPerClaim && roomOf(req.KindLimits, o.Kind(), req.Owners) > 0
		if hasRoom && r.isolation.isWorthLocking(o.risk, leaseLength(req)) {
			found = append(found, o.OwnerRow)
		}
	}
	if len(risky) > 0 {
		due.setAside(isRisky)
		due.next = min(due.next, askAgain)
	}
	if !r.isolation.isWorthLocking(isolation.Ordinary, leaseLength(req)) {
		due.next = min(due.next, askAgain)
		due.hasMore = false // a larger page would not help
		return found, nil
	}
	return append(found, due.choose(req)...), nil
}

// readRisks returns those of the owners whose first effect is for this relay and has a risk. The most likely to be
// healthy come first. It reads nothing if there are no owners.
func readRisks(ctx context.Context, db driver.Reader, owners []schema.OwnerRow, req relay.ClaimEffects) ([]riskyOwner, error) {
	first, err := ReadFirstQueued(ctx, db, owners)
	if err != nil {
		return nil, err
	}
	var risky []riskyOwner
	for _, owner := range owners {
		effect, hasQueued := first[owner.Key]
		lease := owner.Lease.Begin(effect.Effect)
		r := riskOf(lease, attemptLimitOf(owner, lease, req.AttemptLimit))
		if hasQueued && r != isolation.Ordinary && serves(req, effect.Kind) {
			risky = append(risky, riskyOwner{owner, lease.LostAttempts(), r})
		}
	}
	slices.SortFunc(risky, func(a, b riskyOwner) int {
		return cmp.Or(cmp.Compare(a.risk, b.risk), cmp.Compare(a.lostAttempts, b.lostAttempts), a.Lease.At.Compare(b.Lease.At), cmp.Compare(a.Key, b.Key))
	})
	return risky, nil
}

// setAside removes owners from those that choose can take.
func (d *dueOwners) setAside(owners map[int64]bool) {
	maps.DeleteFunc(d.all, func(key int64, _ schema.OwnerRow) bool { return owners[key] })
	for kind := range d.byKind {
		d.byKind[kind] = slices.DeleteFunc(d.byKind[kind], func(owner schema.OwnerRow) bool { return owners[owner.Key] })
	}
	d.aside = len(owners)
}

func leaseLength(req relay.ClaimEffects) time.Duration { return cmp.Or(req.Lease, relay.DefaultLease) }

// admit reports whether the chosen effects of an owner may run now. If so, their lease counts as running.
func (c *effectClaim) admit(owner string, chosen choice) bool {
	lease := relay.Lease{Owner: owner, Epoch: chosen.lease.Epoch}
	return !c.request.SeparateSuspects || c.isolation.enter(lease, chosen.risk, leaseLength(c.request), chosen.lease.At)
}
