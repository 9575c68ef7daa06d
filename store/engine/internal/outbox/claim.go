package outbox

import (
	"context"
	"errors"
	"math/rand/v2"
	"time"

	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/ownerrows"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// ClaimEffects implements [relay.Store].
func (r *Relays) ClaimEffects(ctx context.Context, req relay.ClaimEffects) ([]relay.Claimed, error) {
	if err := r.check(ctx, req.Check()); err != nil {
		return nil, err
	}
	if err := r.id.BeforeClaim(ctx); err != nil {
		return nil, err
	}
	r.advanceBackfill(ctx)
	req.Owners = max(req.Owners, 1)
	return txn.UntilFound(ctx, r.db, r.shared, ownerrows.EffectsNotice, req.Wait, func() ([]relay.Claimed, time.Duration, error) {
		return txn.InTurn(ctx, r.shared, ownerrows.EffectsNotice, req.Wait, r.settlement != nil,
			func() ([]relay.Claimed, time.Duration, error) { return r.claim(ctx, req) })
	})
}

const (
	maxCandidates = 10_000                // owners of a kind, if those before them are locked
	lockedPause   = 20 * time.Millisecond // about how long a relay waits if all owners are locked
)

// claim looks for owners, and only then begins a transaction.
func (r *Relays) claim(ctx context.Context, req relay.ClaimEffects) (claimed []relay.Claimed, next time.Duration, err error) {
	if claimed, err := r.claimOffered(ctx, req); err != nil || len(claimed) > 0 {
		return claimed, 0, err
	}
	for limit := r.contention.pageSize(req.Owners); ; {
		due, err := r.findDue(ctx, req, limit)
		if err != nil {
			return nil, 0, err
		}
		found, err := r.choose(ctx, due, req)
		if err != nil {
			return nil, 0, err
		}
		canGrow := due.hasMore && limit < maxCandidates
		if canGrow && due.aside > limit/2 { // suspects fill the page, and hide other owners
			limit *= 4
			continue
		}
		if len(found) == 0 {
			return nil, due.next, nil
		}
		id, err := r.id.Use(ctx)
		if err != nil {
			return nil, 0, err
		}
		c := &effectClaim{request: req, storeID: id, isolation: r.isolation}
		err = r.change(ctx, "claim", func(ctx context.Context, tx driver.Tx) error {
			return c.execute(ctx, tx, found)
		})
		if err != nil {
			c.withdraw()
		} else {
			reportParks(ctx, req.Logger, c.parks)
			noteSkipped(r, c, found)
			r.contention.note(due.hasMore && c.hasCollided(found))
		}
		if _, busy := errors.AsType[*store.BusyError](err); busy && req.Wait > 0 {
			c.held = len(found)
			err = nil
		}
		switch {
		case err != nil:
			return nil, 0, err
		case len(c.claimed) > 0:
			for i := range c.claimed {
				c.claimed[i].AskedAt = c.began
			}
			return c.claimed, due.next, nil
		case c.held < len(found): // the others had nothing any more
		case canGrow:
			limit *= 4
		default:
			return nil, lockedPause/2 + time.Duration(rand.Uint32())%lockedPause, nil
		}
	}
}

// choose returns the candidates of a claim.
func (r *Relays) choose(ctx context.Context, due *dueOwners, req relay.ClaimEffects) ([]candidate, error) {
	if req.SeparateSuspects {
		return r.chooseSeparately(ctx, due, req)
	}
	return due.choose(req), nil
}
