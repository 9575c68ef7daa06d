package events

import (
	"cmp"
	"context"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/acts"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

var allSkipsOf = table.NewQuery(schema.SkipTable, "observer_key source", "")

// ErasePartition erases the errors of a partition and of the events that were skipped in it: see [inspect.Port].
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
		skipped := table.Find(allSkipsOf, place)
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
