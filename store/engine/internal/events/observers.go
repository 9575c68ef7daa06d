package events

import (
	"cmp"
	"context"
	"math"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/acts"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

var (
	partitionOf     = schema.PartitionTable.Query("observer_key source", "")
	partitionStates = schema.PartitionTable.Query("observer_key", "").Show("observer_key attempts quarantined")
	partitionsAfter = schema.PartitionTable.Query("observer_key", "source").With(func(q *driver.Query) { q.MaxBytes = eventlog.MaxPageBytes })
	skipsAfter      = schema.SkipTable.Query("observer_key", "source next")
	skipsOf         = schema.SkipTable.Query("observer_key source", "next")
)

// ReadObserver returns an observer's row, or nil.
func ReadObserver(ctx context.Context, r driver.Reader, q *table.Query[schema.ObserverRow], key eventlog.ObserverKey) (*schema.ObserverRow, error) {
	read := q.Find(schema.ObserverRow{State: eventlog.ObserverState{Key: key}})
	if err := r.Read(ctx, &read.Read); err != nil {
		return nil, err
	}
	for row := range read.Each {
		now, err := r.Now(ctx)
		row.State.Now = eventrules.Microseconds(now)
		return &row, err
	}
	return nil, nil
}

// ClaimObserver implements [eventlog.Observers].
func (e *Events) ClaimObserver(ctx context.Context, req eventlog.ClaimObserver) (eventlog.ObserverState, error) {
	if err := e.check(ctx, req.Check()); err != nil {
		return eventlog.ObserverState{}, err
	}
	plan, err := e.observe(ctx, eventlog.OpClaimObserver, req.Key, nil, nil, func(s eventrules.ObserverSlice) (eventrules.ObserverPlan, error) {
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
	key, action := req.Key.Named(), "retry"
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
		row, err := ReadObserver(ctx, tx, schema.LockObserver, key)
		if err != nil {
			return err
		}
		if row != nil {
			slice.State = &row.State
			partitions := partitionOf.Find()
			for _, source := range sources {
				partitions.Add(schema.PartitionRow{Observer: row.Key, Partition: eventlog.Partition{Source: source}})
			}
			sequence := schema.SequenceByName.Find(schema.SequenceRow{Sequence: key.Sequence})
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
		if plan, err = rule(slice); err != nil || !plan.Writes {
			return err
		}
		if row == nil && projection.IsKey(key) {
			if err := ReserveProjection(ctx, tx, key); err != nil {
				return err
			}
		}
		write := schema.ObserverTable.Put
		if row == nil {
			row, write = &schema.ObserverRow{Key: txn.NewKey(now)}, schema.ObserverTable.Insert
		}
		row.State = plan.State
		row.State.Key = key
		gone, put, skipped := schema.PartitionTable.Delete(), schema.PartitionTable.Put(), schema.SkipTable.Put()
		for _, source := range plan.Delete {
			gone.Add(schema.PartitionRow{Observer: row.Key, Partition: eventlog.Partition{Source: source}})
		}
		for _, p := range plan.Put {
			put.Add(schema.PartitionRow{Observer: row.Key, Partition: p})
		}
		for _, p := range plan.Skipped {
			skipped.Add(schema.PartitionRow{Observer: row.Key, Partition: p})
		}
		writes := []driver.Write{write(*row).Write, gone.Write, put.Write, skipped.Write}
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

// ReadObserver implements [eventlog.Observers].
func (e *Events) ReadObserver(ctx context.Context, key eventlog.ObserverKey) (eventlog.ObserverState, error) {
	if err := e.check(ctx, key.Check()); err != nil {
		return eventlog.ObserverState{}, err
	}
	row, err := ReadObserver(ctx, e.db, schema.ObserverByName, key.Named())
	if err != nil {
		return eventlog.ObserverState{}, err
	}
	if row == nil {
		return eventlog.ObserverState{}, &eventlog.UnknownObserverError{Observer: key.Named()}
	}
	return row.State, nil
}

// ListObservers implements [eventlog.Observers].
func (e *Events) ListObservers(ctx context.Context) ([]eventlog.ObserverStatus, error) {
	if err := e.check(ctx, nil); err != nil {
		return nil, err
	}
	var observers []schema.ObserverRow
	if err := table.Each(ctx, e.db, schema.ObserverTable, func(row schema.ObserverRow) { observers = append(observers, row) }); err != nil {
		return nil, err
	}
	all, places := make([]eventlog.ObserverStatus, len(observers)), map[int64]int{}
	sequences, partitions, next := schema.SequenceByName.Find(), partitionStates.Find(), map[eventlog.Sequence]uint64{}
	partitions.Limit = eventlog.MaxPageLimit // of each observer
	for i, o := range observers {
		partitions.Add(schema.PartitionRow{Observer: o.Key})
		if _, asked := next[o.State.Key.Sequence]; !asked {
			next[o.State.Key.Sequence] = 0
			sequences.Add(schema.SequenceRow{Sequence: o.State.Key.Sequence})
		}
		all[i], places[o.Key] = eventlog.ObserverStatus{Key: o.State.Key, Holder: o.State.Holder}, i
	}
	if err := e.db.Read(ctx, &sequences.Read, &partitions.Read); err != nil {
		return nil, err
	}
	for s := range sequences.Each {
		next[s.Sequence] = s.Next
	}
	for i, o := range observers {
		all[i].Lag = max(next[o.State.Key.Sequence], o.State.Next) - o.State.Next
	}
	for p := range partitions.Each {
		if status := &all[places[p.Observer]]; p.Quarantined {
			status.Quarantined++
		} else if p.Attempts > 0 {
			status.Retrying++
		}
	}
	slices.SortStableFunc(all, func(a, b eventlog.ObserverStatus) int { return cmp.Compare(b.Lag, a.Lag) })
	return all, nil
}

// ReadPartitions implements [eventlog.Observers].
func (e *Events) ReadPartitions(ctx context.Context, req eventlog.ReadPartitions) ([]eventlog.Partition, error) {
	if err := e.check(ctx, req.Check()); err != nil {
		return nil, err
	}
	limit := cmp.Or(req.Limit, eventlog.DefaultPageLimit)
	all := []eventlog.Partition{}
	row, err := ReadObserver(ctx, e.db, schema.ObserverByName, req.Key.Named())
	if err != nil || row == nil {
		return all, err
	}
	if req.Skipped {
		all, _, err = e.findSkipped(ctx, row.Key, req, limit)
		return all, err
	}
	for after := req.After; ; { // those that are not due are read, too
		q, place := partitionsAfter, eventlog.Partition{Source: after}
		if req.Source != "" {
			q, place.Source = partitionOf, req.Source
		}
		found, more, err := e.findPartitions(ctx, q, schema.PartitionRow{Observer: row.Key, Partition: place}, limit)
		if err != nil {
			return nil, err
		}
		for _, p := range found {
			if req.Due && (p.Quarantined || p.RetryAt.After(row.State.Now)) {
				continue
			}
			if all = append(all, p); len(all) == limit {
				return all, nil
			}
		}
		if !more || req.Source != "" {
			return all, nil
		}
		after = found[len(found)-1].Source
	}
}

func (e *Events) findSkipped(ctx context.Context, observer int64, req eventlog.ReadPartitions, limit int) (all []eventlog.Partition, more bool, err error) {
	after := eventlog.Partition{Source: req.After, From: req.AfterEvent}
	if req.Source == "" {
		return e.findPartitions(ctx, skipsAfter, schema.PartitionRow{Observer: observer, Partition: after}, limit)
	}
	if after.Source != req.Source {
		after.Source, after.From = req.Source, math.MaxUint64 // the first page: below 0 is -1
	}
	return e.findPartitions(ctx, skipsOf, schema.PartitionRow{Observer: observer, Partition: after}, limit)
}

// findPartitions returns a page, and whether there can be more.
func (e *Events) findPartitions(ctx context.Context, q *table.Query[schema.PartitionRow], place schema.PartitionRow, limit int) (all []eventlog.Partition, more bool, err error) {
	read := q.Find(place)
	read.Limit = limit
	if err := e.db.Read(ctx, &read.Read); err != nil {
		return nil, false, err
	}
	all = make([]eventlog.Partition, read.Found.Len())
	for i, row := range read.Rows() {
		all[i] = row.Partition
	}
	return all, len(all) == limit || read.Cut(), nil
}
