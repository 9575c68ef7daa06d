package outbox

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/countersign/countersign/internal/timer"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/ownerrows"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// A claim skips locked owners, and an owner with busy writers is always locked. Such an owner is claimed in these steps:
//
//  1. A claim reports the due owners that it has skipped, and goes on with others. A goroutine waits for the lock of a busy one:
//     see [txn.BusyOwners].
//  2. With the lock, the goroutine offers its open transaction, and wakes the relays.
//  3. The next claim for the same kinds takes the offer. It runs in that transaction, with this owner as its only candidate.
//
// The goroutine leases nothing by itself. Its relay may have no room by then, or may have stopped, and a lease that nobody settles
// costs a message an attempt and delays its key.
//
// Writers wait while an offer is open, so it ends soon. A relay that is always full would miss each one. So after a missed offer the
// next claim waits for the lock itself. That wait is likely to be short, since the lock was just seen to change hands.

// offerTime is how long an offer stays open. A relay with room claims more often than that.
const offerTime = 150 * time.Millisecond

// An offer is a transaction that has locked a busy owner, and waits for a claim.
type offer struct {
	owner   int64
	kinds   []string // of the claim that has skipped the owner
	storeID string

	isMissed bool           // the transaction has ended without a claim; offers.mu guards it
	claims   chan claimBody // gets the claim that has taken the offer
	result   chan error     // gets the end of the transaction
	cancel   context.CancelFunc
}

// A claimBody runs a claim in a transaction that has locked its owner.
type claimBody func(ctx context.Context, tx driver.Tx, owner schema.OwnerRow) error

// offers has those that no claim has taken, the oldest first. It is safe for concurrent use.
type offers struct {
	mu  sync.Mutex
	all []*offer // one of each owner at most
}

func (s *offers) add(o *offer) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.all = slices.DeleteFunc(s.all, func(old *offer) bool { return old.owner == o.owner })
	s.all = append(s.all, o)
}

// take removes an offer for these kinds, and returns it or nil. It prefers one that is open.
func (s *offers) take(kinds []string) *offer {
	s.mu.Lock()
	defer s.mu.Unlock()
	i := slices.IndexFunc(s.all, func(o *offer) bool { return slices.Equal(o.kinds, kinds) && !o.isMissed })
	if i < 0 {
		i = slices.IndexFunc(s.all, func(o *offer) bool { return slices.Equal(o.kinds, kinds) })
	}
	if i < 0 {
		return nil
	}
	o := s.all[i]
	s.all = slices.Delete(s.all, i, i+1)
	return o
}

// miss marks an offer as missed. It returns false if a claim has taken it.
func (s *offers) miss(o *offer) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !slices.Contains(s.all, o) {
		return false
	}
	o.isMissed = true
	return true
}

// noteSkipped is step 1. c has ended.
func (r *Relays) noteSkipped(c *effectClaim, locked, skipped []schema.OwnerRow) {
	if !r.batcher.IsRemote() {
		return
	}
	for _, owner := range locked {
		r.busy.Locked(owner.Key)
	}
	kinds := slices.Clone(c.request.Kinds)
	r.busy.Skipped(skipped, func(owner int64) bool {
		return r.offerWhenLocked(&offer{owner: owner, kinds: kinds, storeID: c.storeID})
	})
}

var (
	errOfferMissed   = errors.New("engine: no claim has taken the offer")
	errOfferPanicked = errors.New("engine: the transaction of the claim has panicked")
)

// offerWhenLocked is step 2. It outlives the claim that has started it, so it has a context of its own.
func (r *Relays) offerWhenLocked(o *offer) (gotLock bool) {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	o.cancel = cancel
	o.claims = make(chan claimBody, 1)
	o.result = make(chan error, 1)
	var claim claimBody
	result := unknownClaim(errOfferPanicked)
	defer func() { o.result <- result }() // also after a panic, or a claim that has taken the offer would wait for ever
	result = txn.AwaitOwner(ctx, r.db, o.owner, func(ctx context.Context, tx driver.Tx, owner schema.OwnerRow) error {
		if !gotLock { // else the driver repeats the transaction
			gotLock = true
			if now, err := tx.Now(ctx); err == nil && owner.IsDue(now) { // another relay may have held the lock
				claim = r.awaitClaim(o)
			}
		}
		if claim == nil {
			return errOfferMissed
		}
		return claim(ctx, tx, owner)
	}, unknownClaim)
	return gotLock
}

// awaitClaim opens an offer, and returns the claim that takes it, or nil.
func (r *Relays) awaitClaim(o *offer) claimBody {
	r.offers.add(o)
	r.changed(ownerrows.EffectsNotice)
	due, stopTimer := timer.Start(offerTime)
	defer stopTimer()
	select {
	case claim := <-o.claims:
		return claim
	case <-due:
	}
	if r.offers.miss(o) {
		return nil
	}
	return <-o.claims
}

// claimOffered is step 3. It returns nothing if there is no offer.
func (r *Relays) claimOffered(ctx context.Context, req relay.ClaimEffects) ([]relay.Claimed, error) {
	mayClaim := r.batcher.IsRemote() && r.db.Writable(ctx) == nil
	if !mayClaim {
		return nil, nil
	}
	o := r.offers.take(req.Kinds)
	if o == nil {
		return nil, nil
	}
	c := &effectClaim{request: req, storeID: o.storeID, isolation: r.isolation}
	var err error
	if o.isMissed {
		err = txn.AwaitOwner(ctx, r.db, o.owner, c.executeFor, unknownClaim)
	} else {
		defer context.AfterFunc(ctx, o.cancel)()
		o.claims <- c.executeFor
		err = <-o.result
	}
	if err != nil {
		c.begin()
		if _, isBusy := errors.AsType[*store.BusyError](err); isBusy {
			return nil, nil
		}
		return nil, err
	}
	r.finishClaim(ctx, c)
	return c.claimed, nil
}

// executeFor is execute for one owner that the transaction has waited for.
func (c *effectClaim) executeFor(ctx context.Context, tx driver.Tx, owner schema.OwnerRow) error {
	c.begin()
	if c.request.SeparateSuspects {
		now, err := tx.Now(ctx)
		if err != nil {
			return err
		}
		c.isolation.beginClaim(now)
	}
	return c.execute(ctx, tx, []schema.OwnerRow{owner})
}

func unknownClaim(err error) error { return &relay.UnknownOutcomeError{Op: "claim", Err: err} }
