package owners

import (
	"context"
	"errors"
	"math/rand/v2"
	"time"

	"github.com/countersign/countersign/relay"
	relayrules "github.com/countersign/countersign/relay/rules"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

var (
	marksOf       = schema.MarkTable.Query("kind", "")
	relayLeasesOf = schema.RelayLeaseTable.Query("kind", "").Show("owner_key kind at")
)

// ClaimEffects implements [relay.Store].
func (r *Relays) ClaimEffects(ctx context.Context, req relay.ClaimEffects) ([]relay.Claimed, error) {
	if err := r.check(ctx, req.Check()); err != nil {
		return nil, err
	}
	req.Owners = max(req.Owners, 1)
	return txn.UntilFound(ctx, r.db, r.shared, effectsNotice, req.Wait, func() ([]relay.Claimed, time.Duration, error) {
		return txn.InTurn(ctx, r.shared, effectsNotice, req.Wait, r.settlement != nil,
			func() ([]relay.Claimed, time.Duration, error) { return r.claim(ctx, req) })
	})
}

// A candidate is an owner that can have something to publish.
type candidate struct {
	owner int64
	marks []schema.MarkRow
}

// candidates returns owners that can have something to publish now, and how long it takes until others can. If the relay
// is for some kinds only, limit is for each of them.
func (r *Relays) candidates(ctx context.Context, kinds []string, limit int) (found []candidate, next time.Duration, err error) {
	marks := marksOf.Find()
	leases := relayLeasesOf.Find()
	for _, kind := range kinds {
		marks.Add(schema.MarkRow{Kind: kind})
		leases.Add(schema.RelayLeaseRow{OwnerLease: relayrules.OwnerLease{Kind: kind}})
	}
	if len(kinds) == 0 {
		marks = allMarks.Find(schema.MarkRow{At: -1})
		leases = allRelayLeases.Find(schema.RelayLeaseRow{OwnerLease: relayrules.OwnerLease{At: time.UnixMicro(-1)}})
	}
	marks.Limit = limit
	leases.Limit = limit
	if err := r.db.Read(ctx, &marks.Read, &leases.Read); err != nil {
		return nil, 0, err
	}
	now, err := r.db.Now(ctx)
	if err != nil {
		return nil, 0, err
	}
	next = time.Hour
	places := map[int64]int{}
	due := func(owner int64, at time.Time) bool {
		if wait := at.Sub(now); wait > 0 {
			next = min(next, wait)
			return false
		}
		if _, known := places[owner]; !known {
			places[owner] = len(found)
			found = append(found, candidate{owner: owner})
		}
		return true
	}
	for row := range leases.Each {
		due(row.Owner, row.At)
	}
	for row := range marks.Each {
		if due(row.Owner, time.UnixMicro(row.At)) {
			s := &found[places[row.Owner]]
			s.marks = append(s.marks, row)
		}
	}
	return found, next, nil
}

const (
	maxCandidates = 10_000                // owners of a kind, if those before them are locked
	lockedPause   = 20 * time.Millisecond // about how long a relay waits if all owners are locked
)

// claim looks for owners, and only then begins a transaction.
func (r *Relays) claim(ctx context.Context, req relay.ClaimEffects) (claimed []relay.Claimed, next time.Duration, err error) {
	if err := r.sweepOtherKinds(ctx, req.Kinds); err != nil {
		return nil, 0, err
	}
	for limit := 4*req.Owners + 16; ; {
		found, next, err := r.candidates(ctx, req.Kinds, limit)
		if err != nil || len(found) == 0 {
			return nil, next, err
		}
		all := len(found)
		if more := all - req.Owners; more > 0 { // relays that claim at the same time should not all choose the same owners
			first := int(rand.Uint32() % uint32(more+1)) //nolint:gosec // it is small
			found = found[first : first+req.Owners]
		}
		id, err := r.shared.StoreID(ctx, r.db, r.settlement != nil)
		if err != nil {
			return nil, 0, err
		}
		asked := time.Now()
		c := &effectClaim{request: req, storeID: id}
		err = r.change(ctx, "claim", func(ctx context.Context, tx driver.Tx) error {
			return c.execute(ctx, tx, found)
		})
		if _, busy := errors.AsType[*store.BusyError](err); busy && req.Wait > 0 {
			c.claimed = nil // what was claimed is rolled back
			c.held = len(found)
			err = nil
		}
		switch {
		case err != nil:
			return nil, 0, err
		case len(c.claimed) > 0:
			for i := range c.claimed {
				c.claimed[i].AskedAt = asked
			}
			return c.claimed, next, nil
		case c.held < len(found): // the others had nothing any more
		case all >= limit && limit < maxCandidates:
			limit *= 4
		default:
			return nil, lockedPause/2 + time.Duration(rand.Uint32())%lockedPause, nil
		}
	}
}
