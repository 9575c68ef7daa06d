package outbox

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/countersign/countersign/internal/isolation"
	"github.com/countersign/countersign/internal/reserved"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// suspectsPerClaim is how many owners with a risk a claim tries. It leases one at most, but some may be locked.
const suspectsPerClaim = 4

// A riskyOwner is due, and its first effect has a risk.
type riskyOwner struct {
	schema.RelayLeaseRow // as a claim would begin
	risk                 isolation.Risk
}

// chooseSeparately returns the candidates of a claim that separates suspects: first some owners with a risk, and then
// ordinary ones. It leaves out those that could not run now, so that they cost no transaction and hide no others. The
// transaction decides again, on the rows that it has locked.
func (r *Relays) chooseSeparately(ctx context.Context, due *dueOwners, req relay.ClaimEffects) ([]candidate, error) {
	r.isolation.beginClaim(due.now)
	risky, err := readRisks(ctx, r.db, slices.Sorted(maps.Keys(due.takenOver)), req)
	if err != nil {
		return nil, err
	}
	var found []candidate
	isRisky := make(map[int64]bool, len(risky))
	for _, o := range risky {
		isRisky[o.Owner] = true
		hasRoom := len(found) < suspectsPerClaim && roomOf(req.KindLimits, o.Kind, req.Owners) > 0
		if hasRoom && r.isolation.isWorthLocking(o.risk, leaseLength(req)) {
			found = append(found, due.candidate(o.Owner))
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
func readRisks(ctx context.Context, db driver.Reader, owners []int64, req relay.ClaimEffects) ([]riskyOwner, error) {
	if len(owners) == 0 {
		return nil, nil
	}
	first := FindFirstQueued(owners)
	leases := table.Find(relayLeaseOf)
	names := table.Find(ownerNames)
	for _, owner := range owners {
		leases.Add(schema.RelayLeaseRow{Owner: owner})
		names.Add(schema.OwnerRow{Key: owner})
	}
	if err := db.Read(ctx, &first.Read, &leases.Read, &names.Read); err != nil {
		return nil, err
	}
	leaseOf := make(map[int64]schema.RelayLeaseRow, len(owners))
	for row := range leases.Each {
		leaseOf[row.Owner] = row
	}
	isReserved := make(map[int64]bool, len(owners))
	for row := range names.Each {
		isReserved[row.Key] = reserved.IsOwner(row.ID)
	}
	var risky []riskyOwner
	for effect := range first.Each {
		lease := leaseOf[effect.Owner]
		lease.OwnerLease = lease.Begin(effect.Effect)
		limit := req.AttemptLimit
		if isReserved[effect.Owner] {
			limit = messageAttemptLimit(lease.OwnerLease, limit)
		}
		if r := riskOf(lease.OwnerLease, limit); r != isolation.Ordinary && serves(req, effect.Kind) {
			risky = append(risky, riskyOwner{lease, r})
		}
	}
	slices.SortFunc(risky, func(a, b riskyOwner) int {
		return cmp.Or(cmp.Compare(a.risk, b.risk), cmp.Compare(a.LostAttempts(), b.LostAttempts()), a.At.Compare(b.At), cmp.Compare(a.Owner, b.Owner))
	})
	return risky, nil
}

// setAside removes owners from those that choose can take.
func (d *dueOwners) setAside(owners map[int64]bool) {
	isAside := func(owner int64) bool { return owners[owner] }
	d.all = slices.DeleteFunc(d.all, isAside)
	for kind := range d.byKind {
		d.byKind[kind] = slices.DeleteFunc(d.byKind[kind], isAside)
	}
	d.aside = len(owners)
}

func leaseLength(req relay.ClaimEffects) time.Duration { return cmp.Or(req.Lease, relay.DefaultLease) }

// admit reports whether the chosen effects of an owner may run now. If so, their lease counts as running.
func (c *effectClaim) admit(owner string, chosen choice) bool {
	lease := relay.Lease{Owner: owner, Epoch: chosen.lease.Epoch}
	return !c.request.SeparateSuspects || c.isolation.enter(lease, chosen.risk, leaseLength(c.request), chosen.lease.At)
}

// withdraw forgets what the transaction has claimed, because it was rolled back, or because no relay will learn of it.
func (c *effectClaim) withdraw() {
	for _, claimed := range c.claimed {
		c.isolation.leave(claimed.Lease, nil)
	}
	c.claimed = nil
}
