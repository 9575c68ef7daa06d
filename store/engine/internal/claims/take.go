package claims

import (
	"context"
	"slices"

	"github.com/countersign/countersign/occurrence"
	queuerules "github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// take locks what was picked, and leases or quarantines it. It passes over what another transaction
// has locked or changed.
func (c *claim) take(ctx context.Context, tx driver.Tx, picks []queuerules.Pick) (passed bool, err error) {
	queueTriggers := map[*queuerules.Lane]*claimTrigger{}
	for _, l := range c.queueTriggers {
		queueTriggers[&l.rule] = l
	}
	locked := takeIfNotHeld.Find()
	for _, p := range picks {
		locked.Add(schema.OccurrenceRowAt(queueTriggers[p.Lane].Queue, p.Number))
	}
	if err := tx.Read(ctx, &locked.Read); err != nil {
		return false, err
	}
	found := make(map[jobqueue.JobKey]int, len(picks))
	for i := range locked.Found.Len() {
		row := locked.Row(i)
		found[jobqueue.KeyOf(row)] = i
	}
	moved := schema.OccurrenceTable.Update(jobqueue.MoveOccurrence)
	counts := schema.QueueTriggerTable.Update(countLeases)
	rates := schema.QueueTriggerTable.Update(takeTokens)
	table.Grow(&moved.Write, len(found))
	added := map[*claimTrigger]int{}
	var ended []schema.OccurrenceRow
	var failed []jobqueue.FailedJob
	c.claimed = slices.Grow(c.claimed, len(found))
	for _, p := range picks {
		l := queueTriggers[p.Lane]
		var row schema.OccurrenceRow
		if i, ok := found[jobqueue.JobKey{Queue: l.Queue, Number: p.Number}]; ok {
			row = locked.Row(i)
		}
		switch {
		case row.Entry() != l.seen[p.Number]:
			l.passed[p.Number] = true
			passed = true
		case p.Quarantine || !row.GivenUpAt.IsZero(): // older releases let an operator retry such a job
			exhausted := queuerules.Exhaust(row.ToItem(l.scope), c.now)
			moved.Add(schema.NewOccurrenceRow(l.Queue, exhausted, c.now))
			if jobqueue.NeedsGivingUp(exhausted, l.QueueTriggerRow) {
				failed = append(failed, jobqueue.FailedJob{Queue: l.Queue, Item: exhausted})
			}
			ended = append(ended, row)
			l.phases = jobqueue.Unfinished // its successor becomes ready
		default:
			i := queuerules.Claim(row.ToItem(l.scope), c.request, c.now)
			moved.Add(schema.NewOccurrenceRow(l.Queue, i, c.now))
			c.claimed = append(c.claimed, claimedOf(i))
			added[l]++
			if l.compensated != nil {
				added[l.compensated]++
			}
		}
	}
	for _, l := range c.queueTriggers {
		l.Leases += added[l]
		switch {
		case added[l] == 0:
		case l.RateLimit.Count > 0:
			l.RateAt = l.Bucket().Take(added[l], c.now)
			rates.Add(l.QueueTriggerRow)
		case l.Leases != l.stored: // each write leaves a version of the row that later claims may have to pass
			counts.Add(l.QueueTriggerRow)
		}
	}
	if err := tx.Write(ctx, moved.Write, counts.Write, rates.Write); err != nil {
		return false, err
	}
	c.hasGivenUp = c.hasGivenUp || len(failed) > 0
	if err := jobqueue.GiveUp(ctx, tx, failed, c.now); err != nil {
		return false, err
	}
	return passed, jobqueue.UnblockSuccessors(ctx, tx, c.request.Scope.EventStore, ended)
}

// passOverLocked finds out with one read which of the next candidates are locked, too. Otherwise
// a claim could need one round for each.
func (c *claim) passOverLocked(ctx context.Context, tx driver.Tx) error {
	free := jobqueue.LockEntryIfFree.Find()
	for _, l := range c.queueTriggers {
		if len(l.passed) == 0 {
			continue
		}
		for _, next := range l.rule.Candidates[:min(len(l.rule.Candidates), fullWindow)] {
			l.passed[next.Number] = true
			free.Add(schema.OccurrenceRowAt(l.Queue, next.Number))
		}
	}
	if err := tx.Read(ctx, &free.Read); err != nil {
		return err
	}
	for row := range free.Each {
		if l := c.queueTrigger(row.QueueTrigger()); l != nil {
			delete(l.passed, row.Number)
		}
	}
	return nil
}

func claimedOf(i queuerules.Item) occurrence.Claimed {
	return occurrence.Claimed{
		Lease: occurrence.Lease{ID: i.ID, Epoch: i.Epoch, Worker: i.Worker, Number: i.Number},
		Scope: i.Scope, Trigger: i.Trigger, IdempotencyID: i.IdempotencyID, Kind: i.Kind,
		Payload: i.Payload, Revision: i.Revision, Attempt: i.Attempt, UncountedAttempts: i.UncountedAttempts, Cause: i.Cause, Trace: i.Trace,
		RecordedAt: i.RecordedAt, NotBefore: i.NotBefore, LeaseUntil: i.LeaseUntil,
	}
}
