package events

import (
	"context"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// RetryProjections lets the projections that have given up an owner try again: they must learn that it was erased. Their errors can have
// personal data.
func RetryProjections(ctx context.Context, tx driver.Tx, owner string, now time.Time) error {
	observers := table.Find(schema.ObserversIn, schema.ObserverIn(Feed.Namespace))
	failed := table.Find(partitionOf)
	again := table.Put(schema.PartitionTable)
	if err := tx.Read(ctx, &observers.Read); err != nil {
		return err
	}
	for o := range observers.Each {
		failed.Add(schema.PartitionRow{Observer: o.Key, Partition: eventlog.Partition{Source: owner}})
		if _, err := tx.DeleteAll(ctx, &schema.SkipTable.Table, o.Key, owner); err != nil {
			return err
		}
	}
	if err := tx.Read(ctx, &failed.Read); err != nil {
		return err
	}
	for p := range failed.Each {
		p.Quarantined = false
		p.Attempts = 0
		p.RetryAt = now
		p.LastError = ""
		again.Add(p)
	}
	return tx.Write(ctx, again.Write)
}

// DropProjection deletes the observer of a projection, or returns an [*eventlog.ObserverHeldError] if a runner holds it.
// It calls dropCheckpoints once no runner can claim the projection, even if there is no observer.
func DropProjection(ctx context.Context, tx driver.Tx, name string, dropCheckpoints func() error) error {
	key := projection.Key(name)
	if err := reserveProjection(ctx, tx, key); err != nil {
		return err
	}
	observer, err := lockIdleObserver(ctx, tx, key)
	if err != nil {
		return err
	}
	err = dropCheckpoints()
	if err != nil || observer == nil {
		return err
	}
	return deleteObserver(ctx, tx, observer.Key)
}

// errReplayOfProjection refuses a replay. The checkpoints would keep every record from being applied again, so a table
// that the caller has emptied would stay empty.
var errReplayOfProjection = &countersign.MalformedError{
	Field: "replay", Reason: "would apply no record of a projection again: to rebuild it, run it under a new name",
}

// errSkipInProjection refuses a skip. An event of the feed stands for all new records of an owner, so
// a skip would only hide that the owner is stuck, until its next commit.
var errSkipInProjection = &countersign.MalformedError{Field: "skip", Reason: "is not possible in a projection: let its function ignore the record that fails, and retry"}

// reserveProjection keeps a drop apart from the first claim of a projection, when there is no row to lock.
func reserveProjection(ctx context.Context, tx driver.Tx, key eventlog.ObserverKey) error {
	return tx.Reserve(ctx, key.Name)
}
