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

// This file has the named limits within a claim's transaction. The claim learns which limits its triggers have in the read that locks
// them, so a trigger without any costs no round trip. It then locks the limits, and gives the rule the room of each key that a candidate
// has. Package limits keeps the places.

// findExpectedLimits returns the reads that lock the limits which the triggers had when the process last saw them. They follow the locks
// of the triggers in the same round trip. A claim that may find them full first looks at its candidates instead,
// unless it has waited in their queue.
func (c *claim) findExpectedLimits() limits.Pending {
	if !c.batch.ExpectsRoom && c.locking != lockInQueue {
		return limits.Pending{}
	}
	return c.book.FindExpected(c.skipsLimits(), func(kind string) (keys []string) {
		for _, t := range c.triggers {
			if limits.KindOf(t.Trigger) != kind {
				continue
			}
			if len(t.Sections) > 0 {
				keys = append(keys, t.Scope.Namespace)
			}
			if t.Scan != nil {
				for _, job := range t.Scan.Open {
					keys = append(keys, job.LimitKey)
				}
			}
		}
		return keys
	})
}

// lockLimits locks the limits of the triggers that have candidates. It takes the candidates from those whose limits it can't lock.
func (c *claim) lockLimits(ctx context.Context, tx driver.Tx) error {
	if c.book.IsEmpty() || !slices.ContainsFunc(c.triggers, func(t *claimTrigger) bool { return len(t.lane.Candidates) > 0 }) {
		return nil
	}
	if err := c.book.Lock(ctx, tx, c.skipsLimits(), c.keysOf); err != nil {
		return err
	}
	for _, t := range c.triggers {
		if !c.book.HasAllOf(t.Trigger) {
			c.isContended = true
			t.wasRefused = true
			t.dropCandidates()
		}
	}
	return nil
}

// catchUpWithLocks reads the time again in a claim that may have waited for a limit. A user's transaction can hold that for long. The
// claims behind it would otherwise use the tokens of the times when they came, and start their jobs all at once.
func (c *claim) catchUpWithLocks(ctx context.Context, tx driver.Tx) error {
	if c.book.IsEmpty() || c.skipsLimits() {
		return nil
	}
	return c.readTime(ctx, tx)
}

func (t *claimTrigger) dropCandidates() {
	t.lane.Candidates = nil
	t.deepSlots = nil
	clear(t.entries)
	clear(t.truncated)
}

// keysOf returns the keys that the candidates of a kind have in a limit per key.
func (c *claim) keysOf(kind string) (keys []string) {
	for _, t := range c.triggers {
		if limits.KindOf(t.Trigger) != kind {
			continue
		}
		for _, candidate := range t.lane.Candidates {
			keys = append(keys, cmp.Or(candidate.LimitKey, t.Scope.Namespace))
		}
	}
	return keys
}

// readAllowances gives each lane the room of its named limits.
func (c *claim) readAllowances(ctx context.Context, tx driver.Tx) error {
	if c.book.IsEmpty() {
		return nil
	}
	demand := map[limits.Key]int{}
	for _, t := range c.triggers {
		for _, limit := range c.book.LimitsOf(t.Trigger) {
			for _, candidate := range t.lane.Candidates {
				k := limits.KeyOf(limit, t.Scope, candidate.LimitKey)
				demand[k] = min(demand[k]+1, c.request.Max)
			}
		}
	}
	if err := c.book.ReadKeys(ctx, tx, demand, c.now); err != nil {
		return err
	}
	c.allowances = make(map[limits.Key]*queuerules.Allowance, len(demand))
	for k := range demand {
		c.allowances[k] = &queuerules.Allowance{Jobs: c.book.Use(k).Room(c.now)}
	}
	for _, t := range c.triggers {
		for _, limit := range c.book.LimitsOf(t.Trigger) {
			c.addAllowances(t, limit)
		}
	}
	return nil
}

func (c *claim) addAllowances(t *claimTrigger, limit schema.LimitRow) {
	for _, candidate := range t.lane.Candidates {
		allowance := c.allowances[limits.KeyOf(limit, t.Scope, candidate.LimitKey)]
		if !limit.PerKey {
			t.lane.Limits = append(t.lane.Limits, allowance)
			return
		}
		if known := t.lane.KeyLimits[candidate.LimitKey]; !slices.Contains(known, allowance) {
			txn.Put(&t.lane.KeyLimits, candidate.LimitKey, append(known, allowance))
		}
	}
}

// isHeldBack reports whether the picks have left a candidate for which a named limit has no room.
func (t *claimTrigger) isHeldBack() bool {
	isUsedUp := func(a *queuerules.Allowance) bool { return a.Jobs <= 0 }
	return slices.ContainsFunc(t.lane.Candidates, func(job queuerules.Candidate) bool {
		_, isLeft := t.entries[job.Number]
		return isLeft && (slices.ContainsFunc(t.lane.Limits, isUsedUp) || slices.ContainsFunc(t.lane.KeyLimits[job.LimitKey], isUsedUp))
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

// storeLimits ends the transaction of a claim.
func (c *claim) storeLimits(ctx context.Context, tx driver.Tx) error {
	if err := c.moveLeftovers(ctx, tx); err != nil {
		return err
	}
	for k := range c.allowances {
		if u := c.book.Use(k); u.Room(c.now) == 0 {
			c.retryAfter = min(c.retryAfter, u.UntilRoom(c.now))
		}
	}
	return c.book.Write(ctx, tx, c.now)
}

// NoteRoom says whether named limits have held the claim back.
func (c *claim) noteRoom(state *search.State, hasMetFullLimit bool) {
	if c.book.IsEmpty() && !hasMetFullLimit {
		return
	}
	hasRoom := len(c.claimed) > 0 && !hasMetFullLimit && !slices.ContainsFunc(c.triggers, (*claimTrigger).isHeldBack)
	state.NoteRoom(hasRoom)
	c.mustSearchAgain = c.mustSearchAgain || (c.batch.ExpectsRoom && !hasRoom)
}

// hasFilledItsLimits reports whether the claim has met named limits, and has left no room in any of them.
func (c *claim) hasFilledItsLimits() bool {
	for k := range c.allowances {
		if c.book.Use(k).Room(c.now) > 0 {
			return false
		}
	}
	return len(c.allowances) > 0
}
