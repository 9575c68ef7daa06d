package claims

import (
	"maps"
	"slices"

	queuerules "github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// This file tells the searches what a committed claim has learnt.

// noteRoom says whether named limits have held the claim back.
func (c *claim) noteRoom(state *searchState, hasMetFullLimit bool) {
	if c.book.IsEmpty() && !hasMetFullLimit {
		return
	}
	hasRoom := len(c.claimed) > 0 && !hasMetFullLimit && !slices.ContainsFunc(c.triggers, (*claimTrigger).isHeldBack)
	state.noteRoom(hasRoom)
	c.mustSearchAgain = c.mustSearchAgain || (c.batch.expectsRoom && !hasRoom)
}

// noteEmpty prepares the next batch after a claim that has leased nothing. Either its triggers have nothing to give, or it needs more
// of them.
func (c *claim) noteEmpty(s *search) {
	c.addObstacles(&s.obstacles)
	for _, due := range c.batch.triggers {
		t := c.trigger(due.Key()) // nil if another claim has locked it
		mayGive := c.needsMoreTriggers && t != nil && t.hadRoom && len(t.lane.Candidates) > 0
		if !mayGive {
			s.setAside(due.Key())
		}
	}
	s.goOn(c.retryAfter)
}

// noteServed passes on the turns that the claim has used, and the jobs that come next in its triggers.
func (c *claim) noteServed(state *searchState) {
	list := state.noteClaim(c.request, c.batch, len(c.claimed))
	if list == nil {
		return
	}
	for _, t := range c.triggers {
		list.noteServed(lineOf(c.batch.seen, t.Key()), t.Turn)
		if next, ok := t.firstLeft(); ok {
			next.limits = c.batch.seen.NamesOf(t.Trigger)
			list.set(next, t.Turn)
		}
	}
}

// firstLeft returns the entry of a trigger after the claim, if it has a candidate left.
func (t *claimTrigger) firstLeft() (first listedTrigger, ok bool) {
	first.key = t.Key()
	for _, c := range t.lane.Candidates {
		entry, isLeft := t.entries[c.Number]
		if !isLeft {
			continue
		}
		first.isTimed = first.isTimed || entry.Phase != schema.Ready || entry.IsInSlot() || c.Rank != 0
		if !ok || c.Compare(first.head) < 0 {
			first.head = queuerules.Candidate{Number: c.Number, Rank: c.Rank, Priority: c.Priority, IsCompensation: c.IsCompensation}
			ok = true
		}
	}
	return first, ok
}

// noteKeys says what has become of the keys that the scans have found.
func (c *claim) noteKeys() {
	for _, t := range c.triggers {
		if t.scan == nil {
			continue
		}
		if t.scan.hasExtraKeys() && !t.wasRefused {
			t.scan.forgetIdleSlots(t.slotsWithJobs())
		}
		served := slices.DeleteFunc(slices.Clone(t.scan.open), func(job schema.OccurrenceRow) bool { return !t.servedSlots[slotOf(job)] })
		hadChance := t.lane.HasRoom() && !t.wasRefused && len(c.claimed) < c.request.Max && !c.needsMoreTriggers && !c.isFull
		switch {
		case len(served) > 0:
			t.scan.noteServed(served)
		case t.slotsWaitForOrderKeys(): // also if other jobs have filled the claim, as they may do each time
			t.scan.noteBlocked()
		case hadChance:
			t.scan.isFruitless = true
		}
	}
}

// slotsWithJobs returns the slots that have given a job, or could.
func (t *claimTrigger) slotsWithJobs() map[schema.Slot]bool {
	hasJobs := maps.Clone(t.servedSlots)
	for _, job := range t.lane.Candidates {
		if !t.waitsForOrderKey(job) {
			txn.Put(&hasJobs, t.slotOf(job), true)
		}
	}
	return hasJobs
}

// slotsWaitForOrderKeys reports whether the claim has left candidates in slots, and all of them wait for another job of their order key.
func (t *claimTrigger) slotsWaitForOrderKeys() (allWait bool) {
	for _, job := range t.lane.Candidates {
		if !t.entries[job.Number].IsInSlot() {
			continue
		}
		if !t.waitsForOrderKey(job) {
			return false
		}
		allWait = true
	}
	return allWait
}
