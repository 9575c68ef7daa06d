package lease

import (
	"maps"
	"slices"

	"github.com/countersign/countersign/store/engine/internal/claims/search"

	queuerules "github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// This file tells the searches what a committed claim has learnt.

// NoteRoom says whether named limits have held the claim back.
func (c *claim) noteRoom(state *search.State, hasMetFullLimit bool) {
	if c.book.IsEmpty() && !hasMetFullLimit {
		return
	}
	hasRoom := len(c.claimed) > 0 && !hasMetFullLimit && !slices.ContainsFunc(c.triggers, (*claimTrigger).isHeldBack)
	state.NoteRoom(hasRoom)
	c.mustSearchAgain = c.mustSearchAgain || (c.batch.ExpectsRoom && !hasRoom)
}

// noteEmpty prepares the next batch after a claim that has leased nothing. Either its triggers have nothing to give, or it needs more
// of them.
func (c *claim) noteEmpty(s *search.Search) {
	c.addObstacles(&s.Obstacles)
	for _, due := range c.batch.Triggers {
		t := c.trigger(due.Key()) // nil if another claim has locked it
		mayGive := c.needsMoreTriggers && t != nil && t.hadRoom && len(t.lane.Candidates) > 0
		if !mayGive {
			s.SetAside(due.Key())
		}
	}
	s.GoOn(c.retryAfter)
}

// NoteServed passes on the turns that the claim has used, and the jobs that come next in its triggers.
func (c *claim) noteServed(state *search.State) {
	list := state.NoteClaim(c.request, c.batch, len(c.claimed), c.hasFilledItsLimits())
	if list == nil {
		return
	}
	for _, t := range c.triggers {
		list.NoteServed(search.LineOf(c.batch.Seen, t.Key()), t.Turn)
		if next, ok := t.firstLeft(); ok {
			next.Limits = c.batch.Seen.NamesOf(t.Trigger)
			list.Set(next, t.Turn)
		}
	}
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

// firstLeft returns the entry of a trigger after the claim, if it has a candidate left.
func (t *claimTrigger) firstLeft() (first search.ListedTrigger, ok bool) {
	first.Key = t.Key()
	for _, c := range t.lane.Candidates {
		entry, isLeft := t.entries[c.Number]
		if !isLeft {
			continue
		}
		first.IsTimed = first.IsTimed || entry.Phase != schema.Ready || entry.IsInSlot() || c.Rank != 0
		if !ok || c.Compare(first.Head) < 0 {
			first.Head = queuerules.Candidate{Number: c.Number, Rank: c.Rank, Priority: c.Priority, IsCompensation: c.IsCompensation}
			ok = true
		}
	}
	return first, ok
}

// noteKeys says what has become of the keys that the scans have found.
func (c *claim) noteKeys() {
	for _, t := range c.triggers {
		if t.Scan == nil {
			continue
		}
		if t.Scan.HasExtraKeys() && !t.wasRefused {
			t.Scan.ForgetIdleSlots(t.slotsWithJobs())
		}
		served := slices.DeleteFunc(slices.Clone(t.Scan.Open), func(job schema.OccurrenceRow) bool { return !t.servedSlots[search.SlotOf(job)] })
		hadChance := t.lane.HasRoom() && !t.wasRefused && len(c.claimed) < c.request.Max && !c.needsMoreTriggers && !c.isFull
		switch {
		case len(served) > 0:
			t.Scan.NoteServed(served)
		case t.slotsWaitForOrderKeys(): // also if other jobs have filled the claim, as they may do each time
			t.Scan.NoteBlocked()
		case hadChance:
			t.Scan.IsFruitless = true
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
