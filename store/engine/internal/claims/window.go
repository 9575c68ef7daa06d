package claims

import (
	"context"

	queuerules "github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
)

const (
	firstWindow    = 100     // how many occurrences of a trigger a claim reads at first
	fullWindow     = 1_000   // at most, if it has found enough in other triggers
	greatestWindow = 100_000 // at most, otherwise
	mostMoved      = 2_000   // how many delayed occurrences that are due a claim moves to the ready ones

	// A backlog that was not blocked when it was recorded is blocked in steps of about these sizes.
	mostBlocked           = 2_000 // in one transaction, so that other writers get their turn
	mostBlockedBesideWork = 200   // by a claim that has found a job
)

// lookFurther prepares another look at each trigger that has room, and whose unread occurrences could be among the picks. It
// reports whether there is one. It blocks the jobs that are in the way, so that no later claim reads them. If there are none,
// it widens the window.
func (c *claim) lookFurther(ctx context.Context, tx driver.Tx, picks []queuerules.Pick) (bool, error) {
	hasWork := len(picks) > 0 || len(c.claimed) > 0
	if c.link.IsExclusive() || c.blocked >= mostBlocked || hasWork && c.blocked >= mostBlockedBesideWork {
		return false, nil
	}
	n := len(picks)
	enough := n >= c.request.Max-len(c.claimed) || n > 0 && picks[n-1].Quarantine
	most := greatestWindow
	if enough {
		most = fullWindow
	}
	lookAgain := false
	for _, l := range c.queueTriggers {
		last, isCut := l.cut[schema.Ready]
		needsMore := len(l.cut) > 0 && l.rule.HasRoom() && (!enough || isCut && last.Compare(picks[n-1].Candidate) < 0)
		isRestOfBacklog := c.blocked > 0 && len(l.cut) == 0
		if !needsMore && !isRestOfBacklog {
			continue
		}
		blocked, err := blockCandidates(ctx, tx, l)
		if err != nil {
			return false, err
		}
		c.blocked += blocked
		if !needsMore {
			continue
		}
		canWiden := l.window < most && (blocked < l.window/2 || !hasWork && l.window < fullWindow)
		if canWiden {
			l.window = min(8*l.window, most)
		}
		lookAgain = lookAgain || canWiden || blocked > 0
	}
	return lookAgain, nil
}

func (l *claimTrigger) hasManyDelayed() bool {
	_, cut := l.cut[schema.Delayed]
	return cut
}

// moveDelayed moves delayed work that is due to the ready work, which is ordered by priority. That
// is needed only if there is more of it than a claim reads.
func (c *claim) moveDelayed(ctx context.Context, tx driver.Tx) error {
	due := jobqueue.DueIndex.Find()
	moved := schema.OccurrenceTable.Update(jobqueue.MoveEntry)
	due.Limit = mostMoved
	for _, l := range c.queueTriggers {
		if l.hasManyDelayed() {
			due.Add(l.In(schema.Delayed))
			l.phases = jobqueue.Unfinished
		}
	}
	if err := tx.Read(ctx, &due.Read); err != nil {
		return err
	}
	held := jobqueue.LockEntryIfFree.Find(due.Rows()...)
	if err := tx.Read(ctx, &held.Read); err != nil {
		return err
	}
	for row := range held.Each {
		if row.Phase == schema.Delayed && row.At <= c.now.UnixMicro() {
			row.SetReady(c.request.Scope.EventStore, false)
			moved.Add(row)
		}
	}
	return tx.Write(ctx, moved.Write)
}

// blockCandidates blocks the candidates of a claim that wait behind another waiting job, and returns their number. It leaves
// those that have had attempts, because a claim may have to quarantine them.
func blockCandidates(ctx context.Context, tx driver.Tx, l *claimTrigger) (int, error) {
	locked := jobqueue.LockEntryIfFree.Find()
	isFollower := map[uint64]bool{}
	isFirst := map[uint64]bool{}
	for _, c := range l.rule.Candidates {
		first, ok := l.firstWaiting[c.OrderKey]
		if !ok || c.Number <= first || c.Attempt > 0 || l.seen[c.Number].Phase != schema.Ready {
			continue
		}
		if !isFirst[first] {
			isFirst[first] = true
			locked.Add(schema.OccurrenceRowAt(l.Queue, first))
		}
		isFollower[c.Number] = true
		locked.Add(schema.OccurrenceRowAt(l.Queue, c.Number))
	}
	if len(isFollower) == 0 {
		return 0, nil
	}
	if err := tx.Read(ctx, &locked.Read); err != nil {
		return 0, err
	}
	rows := locked.Rows()
	hasFirst := map[string]bool{}
	for _, row := range rows {
		if isFirst[row.Number] && (row.Phase == schema.Ready || row.Phase == schema.Delayed) {
			hasFirst[row.OrderKey] = true
		}
	}
	moved := schema.OccurrenceTable.Update(jobqueue.MoveEntry)
	for _, row := range rows {
		if isFollower[row.Number] && row.Phase == schema.Ready && hasFirst[row.OrderKey] {
			row.SetReady(l.scope.EventStore, true)
			moved.Add(row)
		}
	}
	return moved.Rows.Len(), tx.Write(ctx, moved.Write)
}
