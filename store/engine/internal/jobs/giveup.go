package jobs

import (
	"context"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	queuerules "github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/trigger"
)

// A quarantined job whose trigger gives up gets a job that compensates for it. The transaction that quarantines records that
// job, and giveup_sweep.go finds what was quarantined otherwise. The new job has no payload of its own: its handler reads the
// first one, which therefore can't be cancelled, and so not pruned, before the new job has ended.

var markGivenUp = schema.OccurrenceTable.Setting("given_up_at")

// A failedJob is a locked job that needs giving up.
type failedJob struct {
	queue int64
	queuerules.Item
}

func needsGivingUp(i queuerules.Item, t schema.QueueTriggerRow) bool {
	return i.State == occurrence.Quarantined && i.GivenUpAt.IsZero() && t.Definition().GivesUp
}

// giveUp marks the jobs, and records those that compensate for them. It follows all other inserts of jobs in its transaction.
func giveUp(ctx context.Context, tx driver.Tx, failed []failedJob, now time.Time) error {
	if len(failed) == 0 {
		return nil
	}
	known, err := readForGivingUp(ctx, tx, failed)
	if err != nil {
		return err
	}
	triggers := schema.TriggerTable.Insert()
	queueTriggers := schema.QueueTriggerTable.Insert()
	added := schema.OccurrenceTable.Insert()
	ids := schema.IDTable.Insert()
	marked := schema.OccurrenceTable.Update(markGivenUp)
	for _, f := range failed {
		f.GivenUpAt = now
		marked.Add(schema.OccurrenceRow{Queue: f.queue, Item: f.Item})
		if known.ids[schema.IDOf(f.GiveUpID())] {
			continue
		}
		name := triggerKey{f.Scope.EventStore, occurrence.GiveUpTrigger(f.Trigger)}
		if known.revisions[name] == 0 {
			known.revisions[name] = 1
			anyPayload := trigger.Trigger{ID: name.id, Schema: []byte("true")}
			triggers.Add(schema.TriggerRow{EventStore: name.eventStore, Definition: trigger.Definition{Trigger: anyPayload, Revision: 1, RegisteredAt: now}})
		}
		if key := (schema.QueueTriggerKey{Queue: f.queue, Trigger: name.id}); !known.queueTriggers[key] {
			known.queueTriggers[key] = true
			queueTriggers.Add(schema.QueueTriggerRow{Queue: f.queue, Trigger: name.id})
		}
		record := occurrence.Record{Trigger: name.id, IdempotencyID: f.IdempotencyID, Payload: []byte("{}"), Priority: f.Priority, OrderKey: f.OrderKey}
		prepared := queuerules.Prepare(f.Scope, record, nil, known.revisions[name], true) // the id can be that of a tick
		job, result := queuerules.DecideRecord(nil, prepared.Revision, f.Scope, prepared, now)
		if result.Err != nil {
			return result.Err
		}
		origin := queueRequest{cause: countersign.NewSubject(countersign.JobSubject, f.ID)}
		ids.Add(origin.stamp(job, f.queue, known.last[f.queue], now))
		known.last[f.queue] = job.Number
		added.Add(schema.NewOccurrenceRow(f.queue, *job, now))
		tx.Notify(queueNotice(name.eventStore))
	}
	return tx.Write(ctx, triggers.Write, queueTriggers.Write, added.Write, ids.Write, marked.Write)
}

// giveUpReads say which rows of the compensating jobs exist.
type giveUpReads struct {
	revisions     map[triggerKey]uint32
	queueTriggers map[schema.QueueTriggerKey]bool
	ids           map[[32]byte]bool
	last          map[int64]uint64 // the greatest number in each queue
}

func readForGivingUp(ctx context.Context, tx driver.Tx, failed []failedJob) (giveUpReads, error) {
	revisions := newestRevision.Find()
	revisions.Limit = 1
	queueTriggers := queueTriggerByID.Find()
	ids := numberByID.Find()
	last := lastOccurrence.Find()
	last.Limit = 1
	for _, f := range failed {
		name := occurrence.GiveUpTrigger(f.Trigger)
		revisions.Add(schema.TriggerRow{EventStore: f.Scope.EventStore, Definition: trigger.Definition{Trigger: trigger.Trigger{ID: name}}})
		queueTriggers.Add(schema.QueueTriggerRow{Queue: f.queue, Trigger: name})
		ids.Add(schema.IDRow{Queue: f.queue, ID: schema.IDOf(f.GiveUpID())})
		last.Add(schema.OccurrenceRow{Queue: f.queue})
	}
	if err := tx.Read(ctx, &revisions.Read, &queueTriggers.Read, &ids.Read, &last.Read); err != nil {
		return giveUpReads{}, err
	}
	known := giveUpReads{map[triggerKey]uint32{}, map[schema.QueueTriggerKey]bool{}, map[[32]byte]bool{}, map[int64]uint64{}}
	for row := range revisions.Each {
		known.revisions[triggerKey{row.EventStore, row.ID}] = row.Revision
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

// giveUp follows the write of a batch. It also serves the jobs that an operator has tried to cancel.
func (b *queueBatch) giveUp(ctx context.Context, tx driver.Tx, now time.Time) error {
	var failed []failedJob
	for _, r := range b.requests {
		queue := b.queues[r.scope]
		i := queue.items[r.id]
		if i == nil || !queue.needsGivingUp(i) {
			continue
		}
		i.GivenUpAt = now
		failed = append(failed, failedJob{queue.key, i.Item})
	}
	return giveUp(ctx, tx, failed, now)
}

func (queue *openQueue) needsGivingUp(i *openItem) bool {
	t := queue.queueTriggers[i.Trigger]
	return t != nil && needsGivingUp(i.Item, t.QueueTriggerRow)
}

// readCompensations finds out which of the jobs to cancel are still needed by those that compensate for them.
func (b *queueBatch) readCompensations(ctx context.Context, tx driver.Tx) error {
	if !slices.ContainsFunc(b.requests, func(r *queueRequest) bool { return r.op == "cancel" }) {
		return nil
	}
	ids := numberByID.Find()
	givenUp := map[[32]byte]*openItem{} // by the id of the job that compensates
	for _, r := range b.requests {
		queue := b.queues[r.scope]
		if i := queue.items[r.id]; i != nil && r.op == "cancel" && !i.GivenUpAt.IsZero() {
			id := schema.IDOf(i.GiveUpID())
			givenUp[id] = i
			ids.Add(schema.IDRow{Queue: queue.key, ID: id})
		}
	}
	if len(givenUp) == 0 {
		return nil
	}
	if err := tx.Read(ctx, &ids.Read); err != nil {
		return err
	}
	phases := phaseAt.Find()
	byNumber := map[occurrenceKey]*openItem{}
	for row := range ids.Each {
		byNumber[occurrenceKey{row.Queue, row.Number}] = givenUp[row.ID]
		phases.Add(schema.OccurrenceRowAt(row.Queue, row.Number))
	}
	if err := tx.Read(ctx, &phases.Read); err != nil {
		return err
	}
	for row := range phases.Each {
		byNumber[occurrenceKey{row.Queue, row.Number}].isCompensating = row.Phase < schema.Completed || row.Phase == schema.Quarantined
	}
	return nil
}
