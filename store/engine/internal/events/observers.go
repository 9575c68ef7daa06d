package events

import (
	"context"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/internal/checkpoints"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/acts"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var (
	partitionOf = table.NewQuery(schema.PartitionTable, "observer_key source", "")

	// setState leaves the names alone, because SQLite would write their index again.
	setState = table.Setting(&schema.ObserverTable.Table, "next replay_before incarnation fence holder lease_until paged_next")
)

// ClaimObserver implements [eventlog.Observers].
func (e *Events) ClaimObserver(ctx context.Context, req eventlog.ClaimObserver) (eventlog.ObserverState, error) {
	if err := e.check(ctx, req.Check()); err != nil {
		return eventlog.ObserverState{}, err
	}
	plan, err := e.observe(ctx, eventlog.OpClaimObserver, req.Key, nil, nil, func(s eventrules.ObserverSlice) (eventrules.ObserverPlan, error) {
		if s.State != nil && e.leases.IsAbandoned(s.State.Key.Name, s.State.LeaseUntil, eventlog.MaxLease, s.Now) {
			ended := *s.State
			ended.LeaseUntil = s.Now
			s.State = &ended
		}
		return eventrules.DecideObserverClaim(s, req)
	})
	return plan.State, err
}

// SaveObserver implements [eventlog.Observers].
func (e *Events) SaveObserver(ctx context.Context, req eventlog.SaveObserver) (eventlog.ObserverState, error) {
	if err := e.check(ctx, req.Check()); err != nil {
		return eventlog.ObserverState{}, err
	}
	if movesOnlyFeedCursor(req) && e.sharing.isOn() {
		return e.saveFeedCursor(ctx, req)
	}
	sources := make([]string, len(req.Partitions))
	for i, p := range req.Partitions {
		sources[i] = p.Source
	}
	plan, err := e.observe(ctx, eventlog.OpSaveObserver, req.Key, sources, nil, func(s eventrules.ObserverSlice) (eventrules.ObserverPlan, error) {
		return eventrules.DecideObserverSave(s, req)
	})
	return plan.State, err
}

// RetryPartition implements [eventlog.Observers].
func (e *Events) RetryPartition(ctx context.Context, req eventlog.RetryPartition) (eventlog.Partition, error) {
	if err := e.check(ctx, req.Check()); err != nil {
		return eventlog.Partition{}, err
	}
	if req.Skip && checkpoints.IsProjection(req.Key) {
		return eventlog.Partition{}, errSkipInProjection
	}
	key := req.Key.Named()
	action := "retry"
	if req.Skip {
		action = "skip"
	}
	subject := partitionSubject(key, req.Source)
	record := func(now time.Time) driver.Write {
		return acts.Record(now, req.Operator, req.Reason, action, subject)
	}
	plan, err := e.observe(ctx, eventlog.OpRetryPartition, req.Key, []string{req.Source}, record, func(s eventrules.ObserverSlice) (eventrules.ObserverPlan, error) {
		return eventrules.DecidePartitionRetry(s, req)
	})
	if err != nil {
		return eventlog.Partition{}, err
	}
	e.wake(req.Key.Sequence)
	return plan.Put[0], nil
}

func partitionSubject(key eventlog.ObserverKey, source string) countersign.Subject {
	q := key.Sequence
	return countersign.NewSubject(countersign.PartitionSubject, q.Namespace.EventStore, q.Namespace.Name, q.Name, key.Name, source)
}

// ReplayObserver implements [eventlog.Observers].
func (e *Events) ReplayObserver(ctx context.Context, req eventlog.ReplayObserver) (eventlog.ObserverState, error) {
	if err := e.check(ctx, req.Check()); err != nil {
		return eventlog.ObserverState{}, err
	}
	if checkpoints.IsProjection(req.Key) {
		return eventlog.ObserverState{}, errReplayOfProjection
	}
	var sources []string
	if req.Source != "" {
		sources = []string{req.Source}
	}
	var record func(now time.Time) driver.Write
	if req.Operator != "" {
		record = func(now time.Time) driver.Write {
			return acts.Record(now, req.Operator, req.Reason, "replay", partitionSubject(req.Key.Named(), req.Source))
		}
	}
	plan, err := e.observe(ctx, eventlog.OpReplayObserver, req.Key, sources, record, func(s eventrules.ObserverSlice) (eventrules.ObserverPlan, error) {
		return eventrules.DecideObserverReplay(s, req)
	})
	if err == nil {
		e.wake(req.Key.Sequence)
	}
	return plan.State, err
}

// observe locks and reads an observer and some of its partitions, asks the rule, and writes its
// plan. record is nil, or returns the act of an operator.
func (e *Events) observe(ctx context.Context, op string, key eventlog.ObserverKey, sources []string, record func(now time.Time) driver.Write,
	rule func(eventrules.ObserverSlice) (eventrules.ObserverPlan, error),
) (plan eventrules.ObserverPlan, err error) {
	key = key.Named()
	var row *schema.ObserverRow
	err = e.change(ctx, op, key.Sequence, func(ctx context.Context, tx driver.Tx) error {
		observer := table.Find(schema.LockObserver, schema.ObserverRow{State: eventlog.ObserverState{Key: key}})
		slice, err := lockObservers(ctx, tx, observer, key.Sequence)
		if err != nil {
			return err
		}
		row = nil
		if observer.Found.Len() > 0 {
			row = new(observer.Row(0))
			slice.State = stateOf(row)
			if slice.Partitions, err = readPartitionsOf(ctx, tx, row.Key, sources); err != nil {
				return err
			}
		}
		now := slice.Now
		plan, err = rule(slice)
		if err != nil || !plan.Writes {
			return err
		}
		if row == nil && checkpoints.IsProjection(key) {
			if err := reserveProjection(ctx, tx, key); err != nil {
				return err
			}
		}
		write := table.Update(schema.ObserverTable, setState)
		if row == nil {
			row = &schema.ObserverRow{Key: e.keyMaker.NewKey(now, key.Sequence.Namespace.EventStore, key.Sequence.Namespace.Name)}
			write = table.Insert(schema.ObserverTable)
		}
		*row = withState(*row, plan.State)
		row.State.Key = key
		write.Add(*row)
		gone := table.Delete(schema.PartitionTable)
		put := table.Put(schema.PartitionTable)
		skipped := table.Put(schema.SkipTable)
		for _, source := range plan.Delete {
			gone.Add(schema.PartitionRow{Observer: row.Key, Partition: eventlog.Partition{Source: source}})
		}
		for _, p := range plan.Put {
			put.Add(schema.PartitionRow{Observer: row.Key, Partition: p})
		}
		for _, p := range plan.Skipped {
			skipped.Add(schema.PartitionRow{Observer: row.Key, Partition: p})
		}
		writes := []driver.Write{write.Write, gone.Write, put.Write, skipped.Write}
		if record != nil {
			writes = append(writes, record(now))
		}
		return tx.Write(ctx, writes...)
	})
	if err != nil {
		return eventrules.ObserverPlan{}, err
	}
	if row != nil && !e.isJoined {
		e.keepObserver(*row)
	}
	return plan, nil
}

// lockObservers carries out the locking read of some observers of a sequence. It returns the slice that they have in
// common: the sequence's end, which the same round trip reads, and the time.
func lockObservers(
	ctx context.Context, tx driver.Tx, observers *table.Read[schema.ObserverRow], name eventlog.Sequence,
) (slice eventrules.ObserverSlice, err error) {
	sequence := table.Find(schema.SequenceByName, schema.SequenceRow{Sequence: name})
	if err := tx.Read(ctx, &observers.Read, &sequence.Read); err != nil {
		return slice, err
	}
	for row := range sequence.Each {
		slice.Tail = row.Next
	}
	now, err := tx.Now(ctx)
	slice.Now = eventrules.Microseconds(now)
	return slice, err
}

// readPartitionsOf returns the partitions that an observer has for some sources.
func readPartitionsOf(
	ctx context.Context, tx driver.Tx, observer int64, sources []string,
) (map[string]eventlog.Partition, error) {
	bySource := make(map[string]eventlog.Partition, len(sources))
	if len(sources) == 0 {
		return bySource, nil
	}
	partitions := table.Find(partitionOf)
	for _, source := range sources {
		partitions.Add(schema.PartitionRow{Observer: observer, Partition: eventlog.Partition{Source: source}})
	}
	if err := tx.Read(ctx, &partitions.Read); err != nil {
		return nil, err
	}
	for row := range partitions.Each {
		bySource[row.Source] = row.Partition
	}
	return bySource, nil
}

// stateOf returns the state of an observer as the rules see it, or nil if there is no row.
func stateOf(row *schema.ObserverRow) *eventlog.ObserverState {
	if row == nil {
		return nil
	}
	state := row.State
	state.Next = row.PagedCursor()
	return &state
}

// withState is the inverse of [stateOf].
func withState(row schema.ObserverRow, state eventlog.ObserverState) schema.ObserverRow {
	row.State = state
	if row.PagedNext > 0 {
		return row.WithPagedCursor()
	}
	return row
}
