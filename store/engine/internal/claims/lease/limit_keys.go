package lease

import (
	"bytes"
	"cmp"
	"context"
	"maps"
	"slices"

	queuerules "github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/claims/search"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// Within a claim's transaction, each slot that the scan has found open gets a small window of its own. The keys of a trigger then take
// turns in the order of their slots, and the claim stores in the trigger's row how far they have come.

var jobsInSlot = table.NewQuery(schema.OccurrenceTable, "queue_key trigger_id phase at", "", table.Show(jobqueue.CandidateColumns))

// leastDepth is the smallest window of a slot. It shows whether the slot has more than one job.
const leastDepth = 2

func openSlots(k *search.KeyScan) (slots []schema.Slot) {
	if k == nil {
		return nil
	}
	for _, job := range k.Open {
		slots = append(slots, search.SlotOf(job))
	}
	return slots
}

// hasMoreKeys reports whether the scan has left keys for later claims.
func (t *claimTrigger) hasMoreKeys() bool { return t.Scan != nil && t.Scan.IsEnough }

// lowestScanned returns the priority of the keys that the scan has left, if it has more. All slots above it were seen.
func (t *claimTrigger) lowestScanned() int { return t.Scan.Open[len(t.Scan.Open)-1].Priority }

// depth returns the window of each slot.
func (t *claimTrigger) depth(most int) int {
	share := t.window / len(t.slots)
	switch {
	case t.window > t.firstWindow:
		return max(share, 2*leastDepth)
	case t.hasMoreKeys():
		return leastDepth
	case t.Scan != nil && t.Scan.MostRoom > 0:
		most = min(most, t.Scan.MostRoom)
	}
	return max(min(share, most), leastDepth)
}

// canUseScan reports whether the first job of each key is all that a round needs. The scan has read those, and a job is taken only if
// it has not changed since. Its extra jobs only stand for their slots.
func (t *claimTrigger) canUseScan() bool {
	needsWindow := func(job schema.OccurrenceRow) bool {
		return job.OrderKey != "" || isRequeued(job) || job.Priority > t.lowestScanned()
	}
	return !t.hasReadSlots && t.hasMoreKeys() && !t.Scan.HasExtraKeys() &&
		bytes.Equal(t.KeyTurns, t.Scan.Trigger.KeyTurns) && !slices.ContainsFunc(t.Scan.Open, needsWindow)
}

// findSlotWindows returns the reads for the windows of the slots, in the triggers that need them and have not read them in this round.
func (c *claim) findSlotWindows() (windows windowReads) {
	willWait := c.locking == lockInQueue && c.round == 1 // so others can take the jobs of the scan
	for _, t := range c.triggers {
		if len(t.slots) == 0 || (t.canUseScan() && !willWait) || t.hasSlotWindows {
			continue
		}
		t.hasSlotWindows = true
		read := windows.of(jobsInSlot, schema.ReadySection, t.depth(c.request.Max))
		lookUp := t.In(schema.Ready)
		for _, slot := range t.slots {
			lookUp.At = int64(slot)
			read.Add(lookUp)
		}
	}
	return windows
}

// addSlotCandidates is [claim.addCandidates] for the slots. windows were read with the locks. If these show that another claim has served
// a trigger's keys since the scan, its windows are read now.
func (c *claim) addSlotCandidates(ctx context.Context, tx driver.Reader, windows windowReads) error {
	if more := c.findSlotWindows(); more != nil {
		if err := tx.Read(ctx, more.reads()...); err != nil {
			return err
		}
		windows = append(windows, more...)
	}
	for _, read := range windows {
		if err := c.addSlotWindows(ctx, tx, read); err != nil {
			return err
		}
	}
	for _, t := range c.triggers {
		if t.canUseScan() && !t.hasSlotWindows {
			for _, job := range t.Scan.Open {
				t.addCandidate(job)
			}
		}
		t.hasReadSlots = true
		t.hasSlotWindows = false
	}
	return nil
}

func (c *claim) addSlotWindows(ctx context.Context, tx driver.Reader, read windowRead) error {
	var windows []*slotWindow
	for row := range read.Each {
		if c.trigger(row.QueueTrigger()) == nil {
			continue
		}
		if len(windows) == 0 || windows[len(windows)-1].key != slotKeyOf(row) {
			windows = append(windows, &slotWindow{key: slotKeyOf(row)})
		}
		last := windows[len(windows)-1]
		last.jobs = append(last.jobs, row)
	}
	if err := c.history.orders.sortWindows(ctx, tx, windows, read.Limit); err != nil {
		return err
	}
	for _, w := range windows {
		t := c.trigger(w.key.trigger)
		for i, job := range w.jobs {
			candidate := t.addCandidate(job)
			if i+1 == read.Limit {
				t.deepSlots = append(t.deepSlots, candidate)
			}
		}
	}
	return nil
}

// hasOutdatedKeys reports whether the claims before this one in the queue have emptied the slots of its scan, although there are more.
func (c *claim) hasOutdatedKeys(t *claimTrigger) bool {
	wasServed := !bytes.Equal(t.KeyTurns, t.searched.KeyTurns)
	return c.locking == lockInQueue && wasServed && t.hasMoreKeys() && t.lane.HasRoom() && len(t.lane.Candidates) < len(t.slots)/4
}

// rescanKeys finds the next keys under the locks. Outside of them, the same would happen again.
func (c *claim) rescanKeys(ctx context.Context, tx driver.Reader) error {
	var scans []*search.KeyScan
	for _, t := range c.triggers {
		if c.hasOutdatedKeys(t) {
			t.Scan.Restart(t.DueTrigger)
			t.hasReadSlots = false
			scans = append(scans, t.Scan)
		}
	}
	err := search.ScanKeys(ctx, tx, c.book, scans, c.now)
	for _, t := range c.triggers {
		t.slots = openSlots(t.Scan)
	}
	return err
}

func (t *claimTrigger) slotOf(c queuerules.Candidate) schema.Slot {
	return schema.SlotOf(t.Queue, c.Priority, c.LimitKey)
}

// rankByKey lets the keys of a trigger take turns within each priority. Jobs without a key have one turn together, and those with an
// ended lease go first. The candidates exchange their ranks, so the trigger keeps its standing among the others.
func (t *claimTrigger) rankByKey() {
	candidates := t.lane.Candidates
	t.hasKeys = slices.ContainsFunc(candidates, func(c queuerules.Candidate) bool { return c.LimitKey != "" })
	if !t.hasKeys {
		return
	}
	type turn struct {
		queuerules.Candidate
		round    int
		distance int64
	}
	slices.SortFunc(candidates, queuerules.Candidate.Compare)
	turns := make([]turn, len(candidates))
	rounds := map[schema.Slot]int{}
	for i, c := range candidates {
		turns[i].Candidate = c
		if t.entries[c.Number].Phase != schema.Leased {
			slot := t.slotOf(c)
			rounds[slot]++
			turns[i].round = rounds[slot]
			turns[i].distance = t.keyTurns.Distance(slot)
		}
	}
	slices.SortStableFunc(turns, func(a, b turn) int {
		return cmp.Or(cmp.Compare(b.Priority, a.Priority), cmp.Compare(a.round, b.round), cmp.Compare(a.distance, b.distance))
	})
	ranks := make(map[uint64]uint64, len(turns))
	for i, next := range turns {
		next.Rank = cmp.Or(candidates[i].Rank, candidates[i].Number)
		if i > 0 && candidates[i-1].Priority == next.Priority { // requeued jobs can have the same rank
			next.Rank = max(next.Rank, candidates[i-1].Rank+1)
		}
		ranks[next.Number] = next.Rank
		candidates[i] = next.Candidate
	}
	for i := range t.deepSlots {
		t.deepSlots[i].Rank = ranks[t.deepSlots[i].Number]
	}
	for section, last := range t.truncated {
		last.Rank = ranks[last.Number]
		t.truncated[section] = last
	}
}

// useKeyTurn follows the lease of a job. Its key goes to the back, unless that would skip keys that the scan has not reached.
func (t *claimTrigger) useKeyTurn(job queuerules.Candidate) {
	if !t.hasKeys || t.entries[job.Number].Phase == schema.Leased {
		return
	}
	slot := t.slotOf(job)
	txn.Put(&t.servedSlots, slot, true)
	if t.hasMoreKeys() {
		reached := search.SlotOf(t.Scan.Open[len(t.Scan.Open)-1])
		if reached.First() == slot.First() && t.keyTurns.Distance(slot) > t.keyTurns.Distance(reached) && !t.Scan.HasOpen(slot) {
			return
		}
	}
	t.KeyTurns = schema.DecodeKeyTurns(t.KeyTurns).With(slot).Encode()
}

// noteDeepSlots corrects which windows of a trigger can hide a job that the claim could take. Those of a full key can't, however long
// its backlog is. Nor does a key get a second window while others of its priority wait for their turn.
//
// It reports whether a window counts although the picks have left no room, because one with a lower priority has taken some.
func (t *claimTrigger) noteDeepSlots(picks []queuerules.Pick) (isOutranked bool) {
	isAbovePicks := func(last queuerules.Candidate) bool {
		isPicked := func(p queuerules.Pick) bool { return p.Lane == &t.lane && p.Number == last.Number }
		return len(picks) > 0 && picks[len(picks)-1].Priority < last.Priority && slices.ContainsFunc(picks, isPicked)
	}
	isLimited := len(t.lane.Limits) > 0 || len(t.lane.KeyLimits) > 0
	for _, section := range []schema.Section{schema.RequeuedSection, schema.ReadySection, schema.DelayedSection} {
		switch last, ok := t.truncated[section]; {
		case !ok || !isLimited:
		case isAbovePicks(last):
			isOutranked = true
		case t.lane.HasRoom() && !t.lane.HasRoomFor(last.LimitKey):
			delete(t.truncated, section)
		}
	}
	for _, last := range t.deepSlots {
		isOfSlot := func(p queuerules.Pick) bool { return p.Lane == &t.lane && p.LimitKey == last.LimitKey }
		if t.hasMoreKeys() && last.Priority <= t.lowestScanned() && (last.OrderKey == "" || slices.ContainsFunc(picks, isOfSlot)) {
			continue
		}
		if isAbovePicks(last) || (t.waitsForOrderKey(last) && len(picks) > 0 && picks[len(picks)-1].Priority < last.Priority) {
			isOutranked = true
		} else if !t.lane.HasRoomFor(last.LimitKey) {
			continue
		}
		if other, ok := t.truncated[schema.ReadySection]; !ok || last.Compare(other) < 0 {
			t.truncated[schema.ReadySection] = last
		}
	}
	return isOutranked
}

// keepAboveUnseenKeys drops the picks that a key could beat which a scan has left for the next claim. If the search has expected room
// in a key that has none, the scan has ended too early, so it drops them all.
func (c *claim) keepAboveUnseenKeys(picks []queuerules.Pick) []queuerules.Pick {
	for _, t := range c.triggers {
		if !t.hasMoreKeys() || !t.hadRoom {
			continue
		}
		wasFull := func(job schema.OccurrenceRow) bool {
			isOfKey := func(p queuerules.Pick) bool { return p.Lane == &t.lane && !p.Quarantine && p.LimitKey == job.LimitKey }
			return !t.lane.HasRoomFor(job.LimitKey) && !slices.ContainsFunc(picks, isOfKey)
		}
		if c.batch.ExpectsRoom && t.lane.HasRoom() && slices.ContainsFunc(t.Scan.Open, wasFull) {
			return c.dropAllPicks()
		}
		i := slices.IndexFunc(picks, func(p queuerules.Pick) bool { return p.Priority < t.lowestScanned() })
		switch {
		case i < 0, !t.lane.HasRoom() && !slices.ContainsFunc(picks[i:], t.sharesRoomWith):
		case i > 0:
			picks = picks[:i]
		case t.Scan.Widen(): // none of its keys has a job to give, so a wider scan must come first
			c.mustSearchAgain = true
			return c.dropAllPicks()
		}
	}
	return picks
}

// dropAllPicks ends a round before any trigger has had its chance.
func (c *claim) dropAllPicks() []queuerules.Pick {
	for _, t := range c.triggers {
		t.wasRefused = true
	}
	return nil
}

// sharesRoomWith reports whether a pick takes room from all jobs of the trigger.
func (t *claimTrigger) sharesRoomWith(p queuerules.Pick) bool {
	isShared := func(a *queuerules.Allowance) bool { return slices.Contains(t.lane.Limits, a) }
	return p.Lane == &t.lane || slices.ContainsFunc(p.Lane.Limits, isShared)
}

// addSlotsOf gives a trigger windows for the first slots of the jobs that the claim has moved there.
func (t *claimTrigger) addSlotsOf(moved []schema.Slot, most int) {
	slices.SortFunc(moved, func(a, b schema.Slot) int {
		return cmp.Or(cmp.Compare(a.First(), b.First()), cmp.Compare(t.keyTurns.Distance(a), t.keyTurns.Distance(b)))
	})
	moved = slices.DeleteFunc(slices.Compact(moved), func(slot schema.Slot) bool { return slices.Contains(t.slots, slot) })
	t.slots = append(t.slots, moved[:min(len(moved), max(most, search.LeastKeys))]...)
}

// moveLeftovers moves the due jobs that the claim has left to where a scan finds or skips them: into their slots, or among the ready
// ones if they wait for the key of their queue. They were delayed, or an older release has written them.
func (c *claim) moveLeftovers(ctx context.Context, tx driver.Tx) error {
	locked := table.Find(jobqueue.LockEntryIfFree)
	for _, t := range c.triggers {
		for _, job := range t.lane.Candidates {
			entry, isLeft := t.entries[job.Number]
			isOutOfSlot := job.LimitKey != "" && entry.Phase != schema.Leased && !entry.IsInSlot()
			waitsForKey := entry.Phase == schema.Delayed && t.lane.HasRoom() && !t.lane.HasRoomFor(job.LimitKey)
			if isLeft && (isOutOfSlot || waitsForKey) {
				locked.Add(schema.OccurrenceRowAt(t.Queue, job.Number))
			}
		}
	}
	if locked.LookUps.Len() == 0 {
		return nil
	}
	if err := tx.Read(ctx, &locked.Read); err != nil {
		return err
	}
	moved := table.Update(schema.OccurrenceTable, jobqueue.MoveEntry)
	for row := range locked.Each {
		if row.Phase != schema.Leased && row.IsDue(c.now) {
			row.SetReady(c.request.Scope.EventStore, false)
			moved.Add(row)
			c.mustSearchAgain = true
		}
	}
	return tx.Write(ctx, moved.Write)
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
