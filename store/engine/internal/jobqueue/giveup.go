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
	"github.com/countersign/countersign/trigger"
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
	return i.State == occurrence.Quarantined && i.GivenUpAt.IsZero() && t.Definition().GivesUp
}

// GiveUp marks the jobs, and records those that compensate for them. It follows all other inserts of jobs in its transaction.
func GiveUp(ctx context.Context, tx driver.Tx, failed []FailedJob, now time.Time) error {
	if len(failed) == 0 {
		return nil
	}
	known, err := readForGivingUp(ctx, tx, failed)
	if err != nil {
		return err
	}
	triggers := table.Insert(schema.TriggerTable)
	queueTriggers := table.Insert(schema.QueueTriggerTable)
	added := table.Insert(schema.OccurrenceTable)
	ids := table.Insert(schema.IDTable)
	marked := table.Update(schema.OccurrenceTable, markGivenUp)
	for _, f := range failed {
		f.GivenUpAt = now
		marked.Add(schema.OccurrenceRow{Queue: f.Queue, Item: f.Item})
		if known.ids[schema.IDOf(f.GiveUpID())] {
			continue
		}
		name := TriggerKey{f.Scope.EventStore, occurrence.GiveUpTrigger(f.Trigger)}
		if known.revisions[name] == 0 {
			known.revisions[name] = 1
			anyPayload := trigger.Trigger{ID: name.ID, Schema: []byte("true")}
			triggers.Add(schema.TriggerRow{EventStore: name.EventStore, Definition: trigger.Definition{Trigger: anyPayload, Revision: 1, RegisteredAt: now}})
		}
		if key := (schema.QueueTriggerKey{Queue: f.Queue, Trigger: name.ID}); !known.queueTriggers[key] {
			known.queueTriggers[key] = true
			queueTriggers.Add(schema.QueueTriggerRow{Queue: f.Queue, Trigger: name.ID})
		}
		record := occurrence.Record{Trigger: name.ID, IdempotencyID: f.IdempotencyID, Payload: []byte("{}"), Priority: f.Priority, OrderKey: f.OrderKey}
		prepared := queuerules.Prepare(f.Scope, record, nil, known.revisions[name], true) // the id can be that of a tick
		job, result := queuerules.DecideRecord(nil, prepared.Revision, f.Scope, prepared, now)
		if result.Err != nil {
			return result.Err
		}
		job.Cause = countersign.NewSubject(countersign.JobSubject, f.ID)
		ids.Add(AssignNumber(job, f.Queue, known.last[f.Queue], now))
		known.last[f.Queue] = job.Number
		added.Add(schema.NewOccurrenceRow(f.Queue, *job, now))
		tx.Notify(Notice(name.EventStore))
	}
	return tx.Write(ctx, triggers.Write, queueTriggers.Write, added.Write, ids.Write, marked.Write)
}

// giveUpReads say which rows of the compensating jobs exist.
type giveUpReads struct {
	revisions     map[TriggerKey]uint32
	queueTriggers map[schema.QueueTriggerKey]bool
	ids           map[[32]byte]bool
	last          map[int64]uint64 // the greatest number in each queue
}

func readForGivingUp(ctx context.Context, tx driver.Tx, failed []FailedJob) (giveUpReads, error) {
	revisions := table.Find(NewestRevision)
	revisions.Limit = 1
	queueTriggers := table.Find(QueueTriggerByID)
	ids := table.Find(NumberByID)
	last := table.Find(LastOccurrence)
	last.Limit = 1
	for _, f := range failed {
		name := occurrence.GiveUpTrigger(f.Trigger)
		revisions.Add(schema.TriggerRow{EventStore: f.Scope.EventStore, Definition: trigger.Definition{Trigger: trigger.Trigger{ID: name}}})
		queueTriggers.Add(schema.QueueTriggerRow{Queue: f.Queue, Trigger: name})
		ids.Add(schema.IDRow{Queue: f.Queue, ID: schema.IDOf(f.GiveUpID())})
		last.Add(schema.OccurrenceRow{Queue: f.Queue})
	}
	if err := tx.Read(ctx, &revisions.Read, &queueTriggers.Read, &ids.Read, &last.Read); err != nil {
		return giveUpReads{}, err
	}
	known := giveUpReads{map[TriggerKey]uint32{}, map[schema.QueueTriggerKey]bool{}, map[[32]byte]bool{}, map[int64]uint64{}}
	for row := range revisions.Each {
		known.revisions[TriggerKey{row.EventStore, row.ID}] = row.Revision
	}
	for row := range queueTriggers.Each {
		known.queueTriggers[row.Key()] = true
	}
	for row := range ids.Each {
		known.ids[row.ID] = true
	}
	for row := range last.Each {
		known.last[row.Queue] = row.Number
	}
	return known, nil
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
