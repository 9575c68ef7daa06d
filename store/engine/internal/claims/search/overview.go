package search

import (
	"context"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
)

// An Overview has the kinds of an event store that have due jobs, whatever their limits.
type Overview struct {
	Due       map[countersign.Scope][]string // for each queue, and for the whole event store
	IsPartial bool                           // there were too many to find them all
	Next      time.Duration                  // until more can be due
}

// FindAll searches a whole event store, and gives up beyond most due kinds. It leaves flows out.
func FindAll(ctx context.Context, src Source, whole countersign.Scope, upTo int) (Overview, error) {
	s := New(src, occurrence.ClaimOccurrences{Scope: whole, Max: 1}, nil)
	s.shortcut = shortcut{} // it would miss kinds
	s.batchSize = upTo
	s.ignoresLimits = true
	if _, err := s.NextBatches(ctx); err != nil {
		return Overview{}, err
	}
	found := Overview{Due: map[countersign.Scope][]string{}, IsPartial: !s.hasProbedAll(), Next: s.Next}
	for _, k := range s.probed {
		if k != nil {
			found.Due[k.Scope] = append(found.Due[k.Scope], k.Trigger)
			found.Due[whole] = append(found.Due[whole], k.Trigger)
		}
	}
	return found, nil
}

// hasProbedAll reports whether a search without a shortcut has found every due kind.
func (s *Search) hasProbedAll() bool {
	if s.large == nil {
		return true
	}
	if s.large.scan.hasMoreTimers || s.large.scan.hasMoreReady() {
		return false
	}
	return !slices.ContainsFunc(s.list.first(s.list.len()), func(k RankedKind) bool { return s.probed[k.Key] == nil })
}

// FindDue returns the kinds of a view that have due jobs, whatever their limits.
func FindDue(ctx context.Context, db driver.Reader, view jobqueue.View, now time.Time) (due []DueKind, _ error) {
	read := findHeads(view.Triggers, shortcut{})
	if err := db.Read(ctx, &read.Read); err != nil {
		return nil, err
	}
	found, err := completeHeads(ctx, db, read, shortcut{})
	if err != nil {
		return nil, err
	}
	heads := map[schema.QueueTriggerKey][]schema.OccurrenceRow{}
	for _, row := range found {
		if row.IsDue(now) {
			heads[row.QueueTrigger()] = append(heads[row.QueueTrigger()], row)
		}
	}
	for _, row := range view.Triggers {
		if heads[row.Key()] != nil {
			k := DueKind{QueueTriggerRow: row, Scope: view.Scopes[row.Queue]}
			k.setHeads(heads[row.Key()])
			due = append(due, k)
		}
	}
	return due, nil
}
