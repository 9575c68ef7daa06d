package events

import (
	"cmp"
	"context"
	"math"
	"slices"

	"github.com/countersign/countersign/eventlog"
	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var (
	partitionStates = schema.PartitionTable.Query("observer_key", "").Show("observer_key attempts quarantined")
	partitionsAfter = schema.PartitionTable.Query("observer_key", "source").With(func(q *driver.Query) { q.MaxBytes = eventlog.MaxPageBytes })
	skipsAfter      = schema.SkipTable.Query("observer_key", "source next")
	skipsOf         = schema.SkipTable.Query("observer_key source", "next")
)

// readObserver returns an observer's row, or nil.
func readObserver(ctx context.Context, r driver.Reader, q *table.Query[schema.ObserverRow], key eventlog.ObserverKey) (*schema.ObserverRow, error) {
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

// ReadObserver implements [eventlog.Observers].
func (e *Events) ReadObserver(ctx context.Context, key eventlog.ObserverKey) (eventlog.ObserverState, error) {
	if err := e.check(ctx, key.Check()); err != nil {
		return eventlog.ObserverState{}, err
	}
	row, err := readObserver(ctx, e.db, schema.ObserverByName, key.Named())
	if err != nil {
		return eventlog.ObserverState{}, err
	}
	if row == nil {
		return eventlog.ObserverState{}, &eventlog.UnknownObserverError{Observer: key.Named()}
	}
	row.State.Next = row.Cursor()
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
	all := make([]eventlog.ObserverStatus, len(observers))
	places := map[int64]int{}
	sequences := schema.SequenceByName.Find()
	partitions := partitionStates.Find()
	next := map[eventlog.Sequence]uint64{}
	partitions.Limit = eventlog.MaxPageLimit // of each observer
	for i, o := range observers {
		partitions.Add(schema.PartitionRow{Observer: o.Key})
		if _, asked := next[o.State.Key.Sequence]; !asked {
			next[o.State.Key.Sequence] = 0
			sequences.Add(schema.SequenceRow{Sequence: o.State.Key.Sequence})
		}
		all[i] = eventlog.ObserverStatus{Key: o.State.Key, Holder: o.State.Holder}
		places[o.Key] = i
	}
	if err := e.db.Read(ctx, &sequences.Read, &partitions.Read); err != nil {
		return nil, err
	}
	for s := range sequences.Each {
		next[s.Sequence] = s.Next
	}
	for i, o := range observers {
		all[i].Lag = max(next[o.State.Key.Sequence], o.Cursor()) - o.Cursor()
	}
	surveyOf(ctx, e).notePartitions(observers, partitions)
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
	if !req.Skipped && surveyOf(ctx, e).hasNoPartitions(req.Key.Named()) {
		return all, nil
	}
	row, err := readObserver(ctx, e.db, schema.ObserverByName, req.Key.Named())
	if err != nil || row == nil {
		return all, err
	}
	if req.Skipped {
		all, _, err = e.findSkipped(ctx, row.Key, req, limit)
		return all, err
	}
	for after := req.After; ; { // those that are not due are read, too
		q := partitionsAfter
		place := eventlog.Partition{Source: after}
		if req.Source != "" {
			q = partitionOf
			place.Source = req.Source
		}
		found, more, err := e.findPartitions(ctx, q, schema.PartitionRow{Observer: row.Key, Partition: place}, limit)
		if err != nil {
			return nil, err
		}
		for _, p := range found {
			if req.Due && (p.Quarantined || p.RetryAt.After(row.State.Now)) {
				continue
			}
			all = append(all, p)
			if len(all) == limit {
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
		after.Source = req.Source
		after.From = math.MaxUint64 // the first page: below 0 is -1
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
