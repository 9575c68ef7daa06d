package jobqueue

import (
	"context"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	queuerules "github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// A quarantined job whose trigger gives up gets a job that compensates for it. The transaction that quarantines records that
// job, and a sweep of claims finds what was quarantined otherwise. The new job has no payload of its own: its handler reads the
// first one, which therefore can't be cancelled, and so not pruned, before the new job has ended.

var markGivenUp = table.Setting(&schema.OccurrenceTable.Table, "given_up_at")

// A FailedJob is a locked job that needs giving up.
type FailedJob struct {
	Queue int64
	queuerules.Item
}

// NeedsGivingUp reports whether a job of the trigger t is quarantined and still lacks its compensation.
func NeedsGivingUp(i queuerules.Item, t schema.QueueTriggerRow) bool {
	return i.State == occurrence.Quarantined && i.GivenUpAt.IsZero() && !i.IsStopped && t.Definition().GivesUp
}

// GiveUp marks the jobs, and records those that compensate for them. It follows all other inserts of jobs in its transaction.
func GiveUp(ctx context.Context, tx driver.Tx, failed []FailedJob, now time.Time) error {
	if len(failed) == 0 {
		return nil
	}
	found := table.Find(schema.LabelByKey)
	for _, f := range failed {
		found.Add(schema.LabelRow{LabelledKey: schema.JobLabelKey(f.Scope, f.Number)})
	}
	if err := tx.Read(ctx, &found.Read); err != nil {
		return err
	}
	labels := schema.LabelsByKey(found)
	jobs := make([]NewJob, len(failed))
	marked := table.Update(schema.OccurrenceTable, markGivenUp)
	for i, f := range failed {
		f.GivenUpAt = now
		marked.Add(schema.OccurrenceRow{Queue: f.Queue, Item: f.Item})
		record := occurrence.Record{Trigger: occurrence.GiveUpTrigger(f.Trigger), IdempotencyID: f.IdempotencyID, Payload: []byte("{}"), Priority: f.Priority, OrderKey: f.OrderKey}
		record.LimitKey = f.LimitKey
		record.Meta = f.Meta
		jobs[i] = NewJob{Record: record, Queue: f.Queue, Scope: f.Scope, Cause: countersign.NewSubject(countersign.JobSubject, f.ID)}
		jobs[i].Label = labels[schema.JobLabelKey(f.Scope, f.Number)]
	}
	if _, err := Add(ctx, tx, jobs, now); err != nil {
		return err
	}
	return tx.Write(ctx, marked.Write)
}

var giveUpSuffix = occurrence.GiveUpTrigger("")

// GiveUpTriggerOf returns the look-up for the trigger that compensates for the jobs of t.
func GiveUpTriggerOf(t schema.QueueTriggerRow) schema.QueueTriggerRow {
	return schema.QueueTriggerRow{Queue: t.Queue, Trigger: occurrence.GiveUpTrigger(t.Trigger)}
}

// CompensatedKey is the inverse of GiveUpTriggerOf. It returns other keys unchanged.
func CompensatedKey(key schema.QueueTriggerKey) schema.QueueTriggerKey {
	key.Trigger = strings.TrimSuffix(key.Trigger, giveUpSuffix)
	return key
}
