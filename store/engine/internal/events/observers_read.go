package events

import (
	"cmp"
	"context"
	"math"

	"github.com/countersign/countersign/eventlog"
	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/internal/clockjump"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var (
	partitionsAfter = table.NewQuery(schema.PartitionTable, "observer_key", "source", table.MaxBytes(eventlog.MaxPageBytes))
	skipsAfter      = table.NewQuery(schema.SkipTable, "observer_key", "source next")
	skipsOf         = table.NewQuery(schema.SkipTable, "observer_key source", "next")
)

// readObserver returns an observer's row, or nil.
func readObserver(ctx context.Context, r driver.Reader, q *table.Query[schema.ObserverRow], key eventlog.ObserverKey) (*schema.ObserverRow, error) {
	read := table.Find(q, schema.ObserverRow{State: eventlog.ObserverState{Key: key}})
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

// ReadPartitions implements [eventlog.Observers].
func (e *Events) ReadPartitions(ctx context.Context, req eventlog.ReadPartitions) ([]eventlog.Partition, error) {
	if err := e.check(ctx, req.Check()); err != nil {
		return nil, err
	}
	limit := cmp.Or(req.Limit, eventlog.DefaultPageLimit)
	all := []eventlog.Partition{}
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
		found, more, err := findPartitions(ctx, e, q, schema.PartitionRow{Observer: row.Key, Partition: place}, limit)
		if err != nil {
			return nil, err
		}
		for _, p := range found {
			isWaiting := p.RetryAt.After(row.State.Now) && !clockjump.IsAhead(p.RetryAt.Add(-eventlog.LongestRetry), row.State.Now)
			if req.Due && (p.Quarantined || isWaiting) {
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
		return findPartitions(ctx, e, skipsAfter, schema.PartitionRow{Observer: observer, Partition: after}, limit)
	}
	if after.Source != req.Source {
		after.Source = req.Source
		after.From = math.MaxUint64 // the first page: below 0 is -1
	}
	return findPartitions(ctx, e, skipsOf, schema.PartitionRow{Observer: observer, Partition: after}, limit)
}

// findPartitions returns a page, and whether there can be more.
func findPartitions(ctx context.Context, e *Events, q *table.Query[schema.PartitionRow], place schema.PartitionRow, limit int) (all []eventlog.Partition, more bool, err error) {
	read := table.Find(q, place)
	read.Limit = limit
	if err := e.db.Read(ctx, &read.Read); err != nil {
		return nil, false, err
	}
	all = make([]eventlog.Partition, read.Found.Len())
	for i, row := range read.Rows() {
		all[i] = row.Partition
	}
	return all, len(all) == limit || read.Read.Cut(), nil
}
