package inspector

import (
	"cmp"
	"context"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/acts"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

var sumByID = table.With(jobqueue.PlaceByID, table.Show("queue_key occurrence_id number payload_sum"))

// ReadErasable implements [inspect.Reader].
func (in *inspector) ReadErasable(ctx context.Context, jobs []occurrence.ReadOccurrence) (found []inspect.ErasableJob, err error) {
	if _, err := in.keysOf(ctx, nil); err != nil {
		return nil, err
	}
	ids := table.Find(sumByID)
	for _, job := range jobs {
		if key, ok := in.keys[job.Scope]; ok {
			ids.Add(schema.IDRow{Queue: key, ID: schema.IDOf(job.ID)})
		}
	}
	if err := in.db.Read(ctx, &ids.Read); err != nil {
		return nil, err
	}
	hasSum := map[[32]byte]bool{}
	for row := range ids.Each {
		hasSum[row.ID] = row.Sum != [32]byte{}
	}
	rows := table.Find(jobHeads, jobqueue.PlacesOf(ids.Rows())...)
	if err := in.db.Read(ctx, &rows.Read); err != nil {
		return nil, err
	}
	for row := range rows.Each {
		item := row.ToItem(in.scopes[row.Queue])
		job := inspect.ErasableJob{Occurrence: item.Public(), HeldUntil: item.HeldUntil}
		job.IsErased = !hasSum[schema.IDOf(item.ID)] && row.UniqueKey == "" && row.LimitKey == "" // older releases leave these keys
		if schedule, isTick := inspect.ScheduleOfTick(row.IdempotencyID); isTick {
			job.Schedule = schedule
		}
		found = append(found, job)
	}
	return found, nil
}

// ErasePartition is the port's method of that name.
func ErasePartition(ctx context.Context, db driver.Driver, key eventlog.ObserverKey, source string, act audit.Act) error {
	if err := cmp.Or(countersign.CheckIdentity("source", source), act.Check()); err != nil {
		return err
	}
	return txn.Run(ctx, db, func(ctx context.Context, tx driver.Tx) error {
		observer := table.Find(schema.LockObserver, schema.ObserverRow{State: eventlog.ObserverState{Key: key.Named()}})
		if err := tx.Read(ctx, &observer.Read); err != nil || observer.Found.Len() == 0 {
			return err
		}
		place := schema.PartitionRow{Observer: observer.Row(0).Key, Partition: eventlog.Partition{Source: source}}
		failed := table.Find(partitionOf, place)
		skipped := table.Find(skipsOf, place)
		if err := tx.Read(ctx, &failed.Read, &skipped.Read); err != nil {
			return err
		}
		partitions := withoutErrors(schema.PartitionTable, failed)
		skips := withoutErrors(schema.SkipTable, skipped)
		if partitions.Len()+skips.Len() == 0 {
			return nil
		}
		now, err := tx.Now(ctx)
		if err != nil {
			return err
		}
		return tx.Write(ctx, partitions, skips, acts.Record(now, act.Operator, act.Reason, act.Action, act.Subject))
	}, func(err error) error { return &audit.UnknownOutcomeError{Err: err} })
}

// withoutErrors returns the write that erases the errors of the rows that were found.
func withoutErrors(t *table.Table[schema.PartitionRow], found *table.Read[schema.PartitionRow]) driver.Write {
	erased := table.Put(t)
	for row := range found.Each {
		if row.LastError != "" && row.LastError != inspect.ErasedText {
			row.LastError = inspect.ErasedText
			erased.Add(row)
		}
	}
	return erased.Write
}
