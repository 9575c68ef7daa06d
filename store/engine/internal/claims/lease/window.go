package lease

import (
	"context"
	"slices"

	"github.com/countersign/countersign/store/engine/internal/claims/search"

	queuerules "github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// A window is how many jobs of a trigger a claim reads in each section.
const (
	firstWindow  = 100     // or request.Max if that is more; the triggers of a batch share it
	leastWindow  = 3       // of each of them
	largeWindow  = 1_000   // at most, if the claim has enough picks and only searches for better ones
	maxWindow    = 100_000 // at most, otherwise
	windowGrowth = 8
)

// shareOfWindow returns the first window of each of so many triggers. Together they read a few times as many jobs as the claim asks
// for, because some have more to give than others.
func shareOfWindow(most, triggers int) int {
	share := max(firstWindow, leastWindow*most) / triggers
	return min(max(share, leastWindow), max(firstWindow, most))
}

// windowIn returns the window of a section. Ended leases are ordered by time and can't be moved, so a small one would hide priorities.
func (t *claimTrigger) windowIn(section schema.Section) int {
	if section == schema.LeasedSection {
		return max(t.window, firstWindow)
	}
	if section == schema.DelayedSection { // a full one costs a move
		return max(t.window, t.firstWindow)
	}
	return t.window
}

// A windowRead reads the windows of one size in one section.
type windowRead struct {
	*table.Read[schema.OccurrenceRow]
	section schema.Section
}

// windowReads are those of a round.
type windowReads []windowRead

// of returns the read for a window, which it adds if there is none yet.
func (all *windowReads) of(q *table.Query[schema.OccurrenceRow], section schema.Section, size int) windowRead {
	for _, read := range *all {
		if read.Query == &q.Query && read.section == section && read.Limit == size {
			return read
		}
	}
	read := windowRead{table.Find(q), section}
	read.Limit = size
	*all = append(*all, read)
	return read
}

func (all windowReads) reads() (reads []*driver.Read) {
	for _, read := range all {
		reads = append(reads, &read.Read.Read)
	}
	return reads
}

// maxMoved is how many delayed jobs of a trigger a claim moves to the ready ones.
const maxMoved = 2_000

// A backlog that was not blocked when it was recorded is blocked in steps of about these sizes.
const (
	maxBlocked           = 2_000 // in one transaction, so that other writers don't wait long
	maxBlockedBesideWork = 200   // by a claim that has found a job
)

// prepareReread reports whether the round must be repeated, because a job beyond a window could be among the picks. That happens if
// a trigger has more to give than its share, or if its window is full of jobs that can't run, mostly because they wait for their order
// key. It blocks those, so that no later round or claim reads them, and widens the window.
func (c *claim) prepareReread(ctx context.Context, tx driver.Tx, picks []queuerules.Pick) (mustReread bool, err error) {
	hasWork := len(picks) > 0 || len(c.claimed) > 0
	hasBlockedEnough := c.blocked >= maxBlocked || (hasWork && c.blocked >= maxBlockedBesideWork)
	if c.Link.IsExclusive() || c.isolationState().IsExclusive() || hasBlockedEnough {
		return false, nil
	}
	n := len(picks)
	endsWithQuarantine := n > 0 && picks[n-1].Quarantine // another round follows it anyway
	hasEnough := n >= c.request.Max-len(c.claimed) || endsWithQuarantine
	widest := maxWindow
	if hasEnough {
		widest = largeWindow
	}
	reach := c.reachOf(picks)
	truncated := 0
	for _, t := range c.triggers {
		t.isOutranked = t.noteDeepSlots(picks)
		truncated += min(len(t.truncated), 1)
	}
	for _, t := range c.triggers {
		mayHaveBetter := !hasEnough || t.mayHideAPick(schema.ReadySection, reach) || t.mayHideAPick(schema.RequeuedSection, reach)
		needsMore := len(t.truncated) > 0 && (t.lane.HasRoom() || t.isOutranked) && mayHaveBetter
		isRestOfBacklog := c.blocked > 0 && len(t.truncated) == 0 // it fits into the window, but each claim would read it
		if !needsMore && !isRestOfBacklog {
			continue
		}
		blocked, err := blockCandidates(ctx, tx, t)
		if err != nil {
			return false, err
		}
		c.blocked += blocked
		if !needsMore {
			continue
		}
		// If blocking has emptied half of the window, its size will do. But a claim without work gets through a long backlog in
		// fewer rounds with a large one.
		wantsWider := t.window < firstWindow || blocked < t.window/2 || (!hasWork && t.window < largeWindow)
		widest := widest
		if t.locksWindows { // all its candidates can run
			widest = c.request.Max
		}
		widens := wantsWider && t.window < widest
		if widens {
			t.window = min(max(windowGrowth*t.window, shareOfWindow(c.request.Max, truncated)), widest)
		}
		mustReread = mustReread || widens || blocked > 0
	}
	return mustReread, nil
}

// mayHideAPick is for a section that is read in the order of picking. Its unread jobs can beat the last pick only if the last one read does.
func (t *claimTrigger) mayHideAPick(section schema.Section, r reach) bool {
	last, hasMore := t.truncated[section]
	if hasMore && t.KindTurn != 0 && last.Priority == r.final.Priority { // its age says nothing about the turns of the other kinds
		return last != r.final.Candidate && (t.waitsForOrderKey(last) || slices.Contains(r.picks, queuerules.Pick{Candidate: last, Lane: &t.lane}))
	}
	return hasMore && r.goesBeyond(t.lane.Queue, last)
}

func (t *claimTrigger) hasMoreDelayed() bool {
	_, isTruncated := t.truncated[schema.DelayedSection]
	return isTruncated
}

// moveDelayed moves delayed jobs that are due to the ready ones, which are ordered by priority. That is needed only if they fill a
// window. It skips locked jobs.
func (c *claim) moveDelayed(ctx context.Context, tx driver.Tx) error {
	due := table.Find(jobqueue.DueIndex)
	moved := table.Update(schema.OccurrenceTable, jobqueue.MoveEntry)
	due.Limit = maxMoved
	for _, t := range c.triggers {
		if t.hasMoreDelayed() {
			due.Add(t.In(schema.Delayed))
			t.AddSections(schema.RequeuedSection, schema.ReadySection)
		}
	}
	if err := tx.Read(ctx, &due.Read); err != nil {
		return err
	}
	isLater := func(row schema.OccurrenceRow) bool { return !row.IsDue(c.now) }
	locked := table.Find(jobqueue.LockEntryIfFree, slices.DeleteFunc(due.Rows(), isLater)...)
	if err := tx.Read(ctx, &locked.Read); err != nil {
		return err
	}
	slots := map[*claimTrigger][]schema.Slot{}
	for row := range locked.Each {
		if row.Phase != schema.Delayed || row.At > c.now.UnixMicro() {
			continue
		}
		row.SetReady(c.request.Scope.EventStore, false)
		moved.Add(row)
		t := c.trigger(row.QueueTrigger())
		if row.IsInSlot() {
			slots[t] = append(slots[t], search.SlotOf(row))
		}
		c.mustSearchAgain = c.mustSearchAgain || row.IsInSlot() || len(t.lane.KeyLimits) > 0
	}
	for t, moved := range slots {
		t.addSlotsOf(moved, c.request.Max)
	}
	return tx.Write(ctx, moved.Write)
}

// blockCandidates blocks the ready candidates that wait behind another waiting job, and returns their number. It leaves those that
// have had attempts, because a claim may have to quarantine them.
func blockCandidates(ctx context.Context, tx driver.Tx, t *claimTrigger) (int, error) {
	locked := table.Find(jobqueue.LockEntryIfFree)
	isFollower := map[uint64]bool{}
	isFirst := map[uint64]bool{}
	for _, c := range t.lane.Candidates {
		first, ok := t.firstWaiting[c.OrderKey]
		if !ok || c.Number <= first || c.Attempt > 0 || t.entries[c.Number].Phase != schema.Ready {
			continue
		}
		if !isFirst[first] {
			isFirst[first] = true
			locked.Add(schema.OccurrenceRowAt(t.Queue, first))
		}
		isFollower[c.Number] = true
		locked.Add(schema.OccurrenceRowAt(t.Queue, c.Number))
	}
	if len(isFollower) == 0 {
		return 0, nil
	}
	if err := tx.Read(ctx, &locked.Read); err != nil {
		return 0, err
	}
	// A follower is blocked only if the first job of its key is locked and still waits. The transaction that ends that job then sees
	// the block, and lifts it: see jobqueue/order.go.
	rows := locked.Rows()
	hasFirst := map[string]bool{}
	var firsts []schema.OccurrenceRow
	for _, row := range rows {
		if isFirst[row.Number] && (row.Phase == schema.Ready || row.Phase == schema.Delayed) {
			hasFirst[row.OrderKey] = true
			firsts = append(firsts, row)
		}
	}
	moved := table.Update(schema.OccurrenceTable, jobqueue.MoveEntry)
	for _, row := range rows {
		if isFollower[row.Number] && row.Phase == schema.Ready && hasFirst[row.OrderKey] {
			row.SetReady(t.Scope.EventStore, true)
			moved.Add(row)
		}
	}
	return moved.Rows.Len(), tx.Write(ctx, moved.Write, jobqueue.Touch(firsts))
}
