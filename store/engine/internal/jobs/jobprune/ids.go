package jobprune

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// This file finds out whether a job's id is free, and whether other records still have it. prune.go states the rules.

var (
	callKeysAfter    = table.NewQuery(schema.EvidenceTable, "", "message_key", table.Show("message_key"))
	cursorOfSchedule = table.NewQuery(schema.ScheduleTable, "queue_key schedule_id", "", table.Show("queue_key schedule_id through event_store wake_at"))
)

// mayHaveGeneratedID is false if the row of a job shows that its id was not generated. The library generates random
// ids, and the ids of children and clean-ups. A compensation has the id of its job.
func mayHaveGeneratedID(row *schema.OccurrenceRow) bool {
	return jobstep.IsRandomID(row.IdempotencyID) || jobstep.IsFlow(row.Trigger) || jobstep.IsCleanUp(row.Trigger)
}

func isCompensation(row *schema.OccurrenceRow) bool {
	return jobqueue.CompensatedKey(row.QueueTrigger()).Trigger != row.Trigger
}

// findFreeIDs sets isIDFree and needsExpiry.
func (b *pruneBatch) findFreeIDs(ctx context.Context, jobs []*endedJob) error {
	owners := map[*endedJob]string{} // the id of the job that has recorded it, if that must go first
	var ownerIDs []string
	for _, j := range jobs {
		parent, isChild := parentOf(j.row)
		_, _, isTick := parseTickID(j.row.IdempotencyID)
		isUnrepeatable := j.idRow.IsGenerated || isChild || (isTick && b.freesTicks)
		j.needsExpiry = !isUnrepeatable || j.isErased()
		j.isIDFree = !j.needsExpiry || b.hasExpiredID(&j.row)
		switch {
		case !j.isIDFree || j.idRow.IsGenerated:
			continue
		case isChild:
			owners[j] = parent
		case isCompensation(&j.row):
			compensated := jobqueue.CompensatedKey(j.row.QueueTrigger()).Trigger
			owners[j] = occurrence.ID(b.scope, compensated, j.row.IdempotencyID)
		default:
			continue
		}
		ownerIDs = append(ownerIDs, owners[j])
	}
	stored, err := b.readByID(ctx, ownerIDs)
	if err != nil {
		return err
	}
	for j, id := range owners {
		owner, isStored := stored[id]
		_, isChild := parentOf(j.row)
		j.isIDFree = !isStored || (isChild && b.isPrunable(owner))
	}
	return b.keepPendingTicks(ctx, jobs)
}

// keepPendingTicks keeps the ids of the ticks that their schedules have not moved past. A worker records a tick first, and another one
// records it again if the first has crashed in between.
func (b *pruneBatch) keepPendingTicks(ctx context.Context, jobs []*endedJob) error {
	schedules := table.Find(cursorOfSchedule)
	ticks := map[string][]*endedJob{} // by schedule
	for _, j := range jobs {
		id, _, isTick := parseTickID(j.row.IdempotencyID)
		if !isTick || !j.isIDFree {
			continue
		}
		if ticks[id] == nil {
			lookUp := schema.ScheduleRow{Queue: b.queue}
			lookUp.ID = id
			schedules.Add(lookUp)
		}
		ticks[id] = append(ticks[id], j)
	}
	if len(ticks) == 0 {
		return nil
	}
	err := b.tx.Read(ctx, &schedules.Read)
	for schedule := range schedules.Each {
		for _, j := range ticks[schedule.ID] {
			_, at, _ := parseTickID(j.row.IdempotencyID)
			j.isIDFree = !at.After(schedule.Status().Through)
		}
	}
	return err
}

// parseTickID is the inverse of [occurrence.Schedule.Tick].
func parseTickID(id string) (schedule string, at time.Time, isTick bool) {
	rest, hasPrefix := strings.CutPrefix(id, "schedule/")
	end := strings.LastIndexByte(rest, '/')
	if !hasPrefix || end < 0 {
		return "", time.Time{}, false
	}
	at, err := time.Parse(time.RFC3339, rest[end+1:])
	return rest[:end], at, err == nil
}

// addCompensations adds the compensations of the jobs whose ids are free, unless they are too young. Only release 1c69713 cancels a job
// before its compensation has ended.
func (b *pruneBatch) addCompensations(ctx context.Context, jobs []*endedJob) ([]*endedJob, error) {
	isInBatch := make(map[string]bool, len(jobs))
	for _, j := range jobs {
		isInBatch[j.id] = true
	}
	givenUp := map[string]*endedJob{} // by the id of the compensation
	var missing []string
	for _, j := range jobs {
		if !j.isIDFree || j.row.GivenUpAt.IsZero() {
			continue
		}
		id := j.row.ToItem(b.scope).GiveUpID()
		givenUp[id] = j
		if !isInBatch[id] {
			missing = append(missing, id)
		}
	}
	rows, err := b.lockFinished(ctx, missing)
	if err != nil {
		return nil, err
	}
	added, err := b.load(ctx, slices.Values(rows), true)
	if err != nil {
		return nil, err
	}
	for _, j := range added {
		if !j.isPruned() {
			b.takenAlong = append(b.takenAlong, j.row.Number)
		}
	}
	jobs = slices.Concat(jobs, added)
	for _, j := range jobs {
		if failed := givenUp[j.id]; failed != nil {
			failed.compensation = j
		}
	}
	return jobs, nil
}

// findRecords looks for the effect receipts and the calls of the jobs whose ids are free. It follows the deletion of their steps.
func (b *pruneBatch) findRecords(ctx context.Context, jobs []*endedJob) error {
	byID := map[string]*endedJob{}
	var ids []string
	calls := table.Find(callKeysAfter)
	calls.Limit = 1
	for _, owner := range jobs {
		for _, j := range []*endedJob{owner, owner.compensation} {
			if !owner.isIDFree || j == nil || j.row.Epoch == 0 { // without an epoch, it has never run
				continue
			}
			byID[j.id] = j
			ids = append(ids, j.id)
			// Only a new job with the same id could be misled by a call. A call in doubt outlives its step if its job
			// was pruned, or if its flow has continued.
			mayHaveCalls := j.hasStep(jobstep.Call) || j.isPruned() || (j.needsExpiry && jobstep.IsFlow(j.row.Trigger))
			if !owner.idRow.IsGenerated && mayHaveCalls {
				calls.Add(schema.EvidenceRow{Key: jobstep.CallKey(j.id, "")})
			}
		}
	}
	if calls.LookUps.Len() > 0 {
		if err := b.tx.Read(ctx, &calls.Read); err != nil {
			return err
		}
	}
	for call := range calls.Each {
		if id, _, _ := jobstep.ParseCallKey(call.Key); byID[id] != nil {
			byID[id].hasCallInDoubt = true
		}
	}
	if !b.scope.Application { // else its receipts can be in any namespace, and load has read only that of steps
		return nil
	}
	hasEffects, err := findEffects(ctx, b.tx, b.scope, ids)
	for id, j := range byID {
		j.hasEffects = hasEffects[id]
	}
	return err
}

// findEffects returns the ids of the jobs that have other receipts than those of steps.
func findEffects(ctx context.Context, db driver.Reader, scope countersign.Scope, ids []string) (map[string]bool, error) {
	hasEffects := map[string]bool{}
	if len(ids) == 0 {
		return hasEffects, nil
	}
	ranges, err := jobqueue.RangesOfJobs(ctx, db, scope, ids)
	if err != nil {
		return nil, err
	}
	err = jobqueue.ReceiptKeys.Each(ctx, db, ranges, func(r receipt.Receipt) bool {
		if !jobstep.IsStep(r.Key) {
			hasEffects[r.Key.Occurrence] = true
		}
		return true
	})
	return hasEffects, err
}
