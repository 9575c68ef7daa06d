package sqlstore

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/countersign/countersign/durable"
	ownerrules "github.com/countersign/countersign/durable/rules"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/relay/rules"
)

// ClaimEffects implements [relay.Store]. It holds no transaction while it waits.
//
// The claims of all relays run one at a time, so that they don't choose the same owners. Publications still run
// concurrently, because they hold no transaction. Two things are expensive, and happen under that lock:
//
//   - Each claim steps over all pending effects, also timers and parked ones, and loads one short row for each waiting
//     owner. With a backlog of 100,000 owners, every claim loads 100,000 rows.
//   - Each owner that is claimed costs four statements, and the claim waits for a commit of that owner.
//
// If you expect such a backlog, write a driver instead.
//
// The store ignores SeparateSuspects. So an effect that kills its process also uses up the attempts of those that are
// published beside it.
func (s *Store) ClaimEffects(ctx context.Context, req relay.ClaimEffects) ([]relay.Claimed, error) {
	unknown := func(err error) error { return &relay.UnknownOutcomeError{Op: "claim", Err: err} }
	return poll(ctx, req.Wait, func() ([]relay.Claimed, error) {
		var claim effectClaim
		err := s.write(ctx, req.Check(), unknown, func(t *txn) error {
			claim = effectClaim{store: s, t: t, req: req, taken: map[string]int{}}
			return claim.leaseOwners()
		})
		if err != nil {
			return nil, err
		}
		return claim.claimed, nil
	})
}

// An effectClaim is one transaction of [Store.ClaimEffects].
type effectClaim struct {
	store *Store
	t     *txn
	req   relay.ClaimEffects

	claimed []relay.Claimed
	taken   map[string]int // claimed owners, by the kind of their first effect
	bytes   int            // of the claimed payloads
}

// leaseOwners leases waiting owners until the claim is full. It can lock them in any order, because only a claim locks
// more than one owner, and claims run one at a time.
func (c *effectClaim) leaseOwners() error {
	if err := c.t.lockClaims(); err != nil {
		return err
	}
	waiting, err := c.t.waitingOwners(c.store.now())
	if err != nil {
		return err
	}
	byRoom := func(a, b waitingOwner) int { return cmp.Compare(c.rank(a.kind), c.rank(b.kind)) }
	for len(waiting) > 0 && len(c.claimed) < c.maxOwners() && c.bytes < durable.MaxPageBytes {
		next := slices.MaxFunc(waiting, byRoom) // the first of equal ones, which has waited longest
		if c.rank(next.kind) == 0 {
			break
		}
		waiting = slices.DeleteFunc(waiting, func(w waitingOwner) bool { return w.id == next.id })
		if err := c.leaseOwner(next.id); err != nil {
			return err
		}
	}
	return nil
}

func (c *effectClaim) maxOwners() int { return cmp.Or(c.req.Owners, 1) }

func (c *effectClaim) serves(kind string) bool {
	return len(c.req.Kinds) == 0 || slices.Contains(c.req.Kinds, kind)
}

// rank says which kind gets the claim's next owner: the one with the highest rank, and none with rank 0. With
// KindLimits, that is the kind with the most room left. Room counts twice, so that a kind without a limit can win a
// tie.
func (c *effectClaim) rank(kind string) int {
	limit, isLimited := c.req.KindLimits[kind]
	switch {
	case !c.serves(kind):
		return 0
	case c.req.KindLimits == nil:
		return 1
	case isLimited:
		return 2 * (min(limit, c.maxOwners()) - c.taken[kind])
	}
	return 2*(c.maxOwners()-c.taken[kind]) + 1
}

// leaseOwner adds an owner to the claim if it has effects for this relay. It reads everything again under the owner's
// lock, because a settlement or a receipt may have come since the owner was chosen.
func (c *effectClaim) leaseOwner(owner string) error {
	if _, err := c.t.lockOwner(ownerrules.Touch{Owner: owner}); err != nil {
		return err
	}
	askedAt := time.Now() // the relay counts its lease from this time, so it must not be later than the store's
	now := c.store.now()
	lease, err := c.t.findLease(owner)
	if err != nil || lease.At.After(now) {
		return err
	}
	due, err := c.t.dueEffects(owner, now, cmp.Or(c.req.Effects, relay.MaxEffects)+1) // the first one may be parked now
	if err != nil || !c.canBeginWith(due) {
		return err
	}
	lease = lease.Begin(due[0].Effect)
	if lease.IsExhausted(c.req.AttemptLimit) {
		if lease, err = c.t.park(owner, lease, due[0].Effect, lease.Reason(), now); err != nil {
			return err
		}
		due = due[1:]
		if !c.canBeginWith(due) {
			return c.t.saveLease(owner, lease)
		}
		lease = lease.Begin(due[0].Effect)
	}

	var effects []durable.Effect
	var publications []relay.Publication
	for _, p := range due {
		if len(effects) == lease.Limit(due[0].Effect, c.req) || !c.serves(p.Effect.Kind) {
			break
		}
		p.ID = rules.PublicationID(c.store.id, owner, p.Effect.ID)
		p.Owner = owner
		p.Attempt = 1
		p.Repeated = lease.IsRepeated(p.Effect)
		effects = append(effects, p.Effect)
		publications = append(publications, p)
		c.bytes += len(p.Effect.Payload.Bytes)
	}
	lease = lease.Claim(c.req, effects, now)
	publications[0].Attempt = lease.Attempts // the lease counts only the attempts of the first effect
	c.claimed = append(c.claimed, relay.Claimed{
		Lease:        relay.Lease{Owner: owner, Epoch: lease.Epoch},
		Publications: publications,
		AskedAt:      askedAt,
	})
	c.taken[lease.Kind]++
	return c.t.saveLease(owner, lease)
}

// canBeginWith reports whether there is a first effect, and the claim has room for its kind.
func (c *effectClaim) canBeginWith(due []relay.Publication) bool {
	return len(due) > 0 && c.rank(due[0].Effect.Kind) > 0
}

// lockClaims locks the only row of the table store, which nothing else locks.
func (t *txn) lockClaims() error {
	_, err := query(t, func(id *string) []any { return []any{id} }, `SELECT id FROM store FOR UPDATE`)
	return err
}

// isDue is the condition that a relay may publish a row of the outbox at the time in the first parameter.
const isDue = `receipt IS NULL AND (not_before IS NULL OR not_before <= $1) AND NOT EXISTS (
	SELECT 1 FROM parked_effects parked WHERE parked.owner = outbox.owner AND parked.effect = outbox.id
)`

// A waitingOwner has a due effect, and is neither leased nor waiting for a retry.
type waitingOwner struct {
	id    string
	kind  string    // of its first due effect
	since time.Time // the end of its last lease or pause, or else the commit of that effect
}

// waitingOwners returns first the owners that relays have not served for longest, so that a busy one starves no other.
func (t *txn) waitingOwners(now time.Time) ([]waitingOwner, error) {
	fields := func(w *waitingOwner) []any { return []any{&w.id, &w.kind, timeColumn{&w.since}} }
	return query(t, fields, `SELECT owner, kind, coalesce(free_at, committed_at) AS since FROM (
			SELECT owner, kind, committed_at, row_number() OVER (PARTITION BY owner ORDER BY position, id) AS nth
			FROM outbox WHERE `+isDue+`
		) due LEFT JOIN relay_leases USING (owner)
		WHERE nth = 1 AND (free_at IS NULL OR free_at <= $1) ORDER BY since`, timeColumn{&now})
}

// dueEffects returns an owner's first due effects, as publications that have only Effect and CommittedAt.
func (t *txn) dueEffects(owner string, now time.Time, limit int) ([]relay.Publication, error) {
	fields := func(p *relay.Publication) []any { return append(effectFields(&p.Effect), timeColumn{&p.CommittedAt}) }
	isLast := endOfPage(func(p relay.Publication) durable.Payload { return p.Effect.Payload })
	return queryUntil(t, fields, isLast, `SELECT `+effectColumns+`, committed_at FROM outbox
		WHERE owner = $2 AND `+isDue+` ORDER BY position, id LIMIT $3`, timeColumn{&now}, owner, limit)
}
