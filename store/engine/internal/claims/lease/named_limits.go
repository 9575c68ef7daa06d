package lease

import (
	"cmp"
	"context"
	"slices"

	queuerules "github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/claims/search"
	"github.com/countersign/countersign/store/engine/internal/limits"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// A claim learns which named limits its kinds have in the read that locks them, so a kind without any costs no round
// trip. It then locks the limits, and tells the rule how many jobs each of the candidates' keys allows. Package limits
// tracks which leases count against a key.

// findExpectedLimits returns the reads that lock the limits which the kinds had when the process last saw them. They
// follow the locks of the kinds in the same round trip. A claim that may find them full first looks at its candidates
// instead, unless it has waited in their queue.
func (c *claim) findExpectedLimits() limits.Pending {
	if !c.batch.ExpectsRoom && c.locking != lockInQueue {
		return limits.Pending{}
	}
	return c.book.FindExpected(c.skipsLockedLimits(), func(kind string) (keys []string) {
		for _, k := range c.kinds {
			if limits.KindOf(k.Trigger) != kind {
				continue
			}
			if len(k.Sections) > 0 {
				keys = append(keys, k.Scope.Namespace)
			}
			if k.Scan != nil {
				for _, job := range k.Scan.Open {
					keys = append(keys, job.LimitKey)
				}
			}
		}
		return keys
	})
}

// applyNamedLimits locks the named limits of the claim's kinds, and tells each lane how many jobs they allow.
func (c *claim) applyNamedLimits(ctx context.Context, tx driver.Tx) error {
	if err := c.lockLimits(ctx, tx); err != nil {
		return err
	}
	if err := c.catchUpWithLocks(ctx, tx); err != nil {
		return err
	}
	return c.readAllowances(ctx, tx)
}

// lockLimits locks the limits of the kinds that have candidates. It takes the candidates from those whose limits it
// can't lock.
func (c *claim) lockLimits(ctx context.Context, tx driver.Tx) error {
	if !slices.ContainsFunc(c.kinds, func(k *claimKind) bool { return len(k.lane.Candidates) > 0 }) {
		return nil
	}
	if err := c.book.Lock(ctx, tx, c.skipsLockedLimits(), c.keysOf); err != nil {
		return err
	}
	for _, k := range c.kinds {
		if !c.book.HasAllOf(k.Trigger) {
			c.isContended = true
			k.wasRefused = true
			k.dropCandidates()
		}
	}
	return nil
}

// catchUpWithLocks reads the time again in a claim that may have waited for a limit. A user's transaction can hold that
// for long. The claims behind it would otherwise use the tokens of the times when they came, and start their jobs all
// at once.
func (c *claim) catchUpWithLocks(ctx context.Context, tx driver.Tx) error {
	if c.skipsLockedLimits() {
		return nil
	}
	return c.readTime(ctx, tx)
}

func (k *claimKind) dropCandidates() {
	k.lane.Candidates = nil
	k.deepBuckets = nil
	clear(k.entries)
	clear(k.truncated)
}

// keysOf returns the keys that the candidates of a kind have in a limit per key.
func (c *claim) keysOf(kind string) (keys []string) {
	for _, k := range c.kinds {
		if limits.KindOf(k.Trigger) != kind {
			continue
		}
		for _, candidate := range k.lane.Candidates {
			keys = append(keys, cmp.Or(candidate.LimitKey, k.Scope.Namespace))
		}
	}
	return keys
}

// readAllowances gives each lane the room of its named limits.
func (c *claim) readAllowances(ctx context.Context, tx driver.Tx) error {
	demand := map[limits.Key]int{}
	for _, k := range c.kinds {
		for _, limit := range c.book.LimitsOf(k.Trigger) {
			for _, candidate := range k.lane.Candidates {
				key := limits.KeyOf(limit, k.Scope, candidate.LimitKey)
				demand[key] = min(demand[key]+1, c.request.Max)
			}
		}
	}
	if err := c.book.ReadKeys(ctx, tx, demand, c.now); err != nil {
		return err
	}
	c.allowances = make(map[limits.Key]*queuerules.Allowance, len(demand))
	for key := range demand {
		c.allowances[key] = &queuerules.Allowance{Jobs: c.book.Use(key).Room(c.now)}
	}
	for _, k := range c.kinds {
		for _, limit := range c.book.LimitsOf(k.Trigger) {
			c.addAllowances(k, limit)
		}
	}
	return nil
}

func (c *claim) addAllowances(k *claimKind, limit schema.LimitRow) {
	for _, candidate := range k.lane.Candidates {
		allowance := c.allowances[limits.KeyOf(limit, k.Scope, candidate.LimitKey)]
		if !limit.PerKey {
			k.lane.Limits = append(k.lane.Limits, allowance)
			return
		}
		if known := k.lane.KeyLimits[candidate.LimitKey]; !slices.Contains(known, allowance) {
			txn.Put(&k.lane.KeyLimits, candidate.LimitKey, append(known, allowance))
		}
	}
}

// isHeldBack reports whether the picks have left a candidate for which a named limit has no room.
func (k *claimKind) isHeldBack() bool {
	isUsedUp := func(a *queuerules.Allowance) bool { return a.Jobs <= 0 }
	return slices.ContainsFunc(k.lane.Candidates, func(job queuerules.Candidate) bool {
		_, isLeft := k.entries[job.Number]
		return isLeft && (slices.ContainsFunc(k.lane.Limits, isUsedUp) || slices.ContainsFunc(k.lane.KeyLimits[job.LimitKey], isUsedUp))
	})
}

// hasUsedUpLimit reports whether the picks have left a named limit or a key without room.
func (c *claim) hasUsedUpLimit() bool {
	for _, allowance := range c.allowances {
		if allowance.Jobs <= 0 {
			return true
		}
	}
	return false
}

// storeLimits writes what the claim has taken from its named limits, and moves the jobs that it has left to where key
// scans find them. Call it after the last round.
func (c *claim) storeLimits(ctx context.Context, tx driver.Tx) error {
	if err := c.moveLeftovers(ctx, tx); err != nil {
		return err
	}
	for key := range c.allowances {
		if u := c.book.Use(key); u.Room(c.now) == 0 {
			c.retryAfter = min(c.retryAfter, u.UntilRoom(c.now))
		}
	}
	return c.book.Write(ctx, tx, c.now)
}

// updateRoomStreak tells later searches whether named limits have held the claim back. If the search had wrongly
// assumed room, it must run again.
func (c *claim) updateRoomStreak(state *search.State, hasMetFullLimit bool) {
	if !c.hasNamedLimits() && !hasMetFullLimit {
		return
	}
	hasRoom := len(c.claimed) > 0 && !hasMetFullLimit && !slices.ContainsFunc(c.kinds, (*claimKind).isHeldBack)
	state.UpdateRoomStreak(hasRoom)
	c.mustSearchAgain = c.mustSearchAgain || (c.batch.ExpectsRoom && !hasRoom)
}

// hasFilledItsLimits reports whether the claim has met named limits, and has left no room in any of them.
func (c *claim) hasFilledItsLimits() bool {
	for key := range c.allowances {
		if c.book.Use(key).Room(c.now) > 0 {
			return false
		}
	}
	return len(c.allowances) > 0
}
