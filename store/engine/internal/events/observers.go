package events

import (
	"context"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/acts"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var partitionOf = table.NewQuery(schema.PartitionTable, "observer_key source", "")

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
	if req.Skip && projection.IsKey(req.Key) {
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
	err = e.change(ctx, op, key.Sequence, func(ctx context.Context, tx driver.Tx) error {
		slice := eventrules.ObserverSlice{Partitions: map[string]eventlog.Partition{}}
		row, err := readObserver(ctx, tx, schema.LockObserver, key)
		if err != nil {
			return err
		}
		if row != nil {
			row.State.Next = row.PagedCursor()
			slice.State = &row.State
			partitions := table.Find(partitionOf)
			for _, source := range sources {
				partitions.Add(schema.PartitionRow{Observer: row.Key, Partition: eventlog.Partition{Source: source}})
			}
			sequence := table.Find(schema.SequenceByName, schema.SequenceRow{Sequence: key.Sequence})
			if err := tx.Read(ctx, &partitions.Read, &sequence.Read); err != nil {
				return err
			}
			for s := range sequence.Each {
				slice.Tail = s.Next
			}
			for p := range partitions.Each {
				slice.Partitions[p.Source] = p.Partition
			}
		}
		now, err := tx.Now(ctx)
		if err != nil {
			return err
		}
		slice.Now = eventrules.Microseconds(now)
		plan, err = rule(slice)
		if err != nil || !plan.Writes {
			return err
		}
		if row == nil && projection.IsKey(key) {
			if err := reserveProjection(ctx, tx, key); err != nil {
				return err
			}
		}
		write := table.Put[schema.ObserverRow]
		if row == nil {
			row = &schema.ObserverRow{Key: e.keyMaker.NewKey(now, key.Sequence.Namespace.EventStore, key.Sequence.Namespace.Name)}
			write = table.Insert[schema.ObserverRow]
		}
		row.State = plan.State
		row.State.Key = key
		if row.PagedNext > 0 {
			*row = row.WithPagedCursor()
		}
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
		writes := []driver.Write{write(schema.ObserverTable, *row).Write, gone.Write, put.Write, skipped.Write}
		if record != nil {
			writes = append(writes, record(now))
		}
		return tx.Write(ctx, writes...)
	})
	if err != nil {
		return eventrules.ObserverPlan{}, err
	}
	return plan, nil
}
