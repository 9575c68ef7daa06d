package claims

import (
	"context"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
)

// An overview has the triggers of an event store that have due jobs, whatever their limits.
type overview struct {
	due       map[countersign.Scope][]string // for each queue, and for the whole event store
	isPartial bool                           // there were too many to find them all
	next      time.Duration                  // until more can be due
}

// findAll searches a whole event store, and gives up beyond most due triggers. It leaves flows out.
func findAll(ctx context.Context, src source, whole countersign.Scope, most int) (overview, error) {
	s := newSearch(src, occurrence.ClaimOccurrences{Scope: whole, Max: 1}, nil)
	s.shortcut = shortcut{} // it would miss triggers
	s.batchSize = most
	s.ignoresLimits = true
	if _, err := s.nextBatches(ctx); err != nil {
		return overview{}, err
	}
	found := overview{due: map[countersign.Scope][]string{}, isPartial: !s.hasProbedAll(), next: s.next}
	for _, t := range s.probed {
		if t != nil {
			found.due[t.scope] = append(found.due[t.scope], t.Trigger)
			found.due[whole] = append(found.due[whole], t.Trigger)
		}
	}
	return found, nil
}

// hasProbedAll reports whether a search without a shortcut has found every due trigger.
func (s *search) hasProbedAll() bool {
	if s.large == nil {
		return true
	}
	if s.large.scan.hasMoreTimers || s.large.scan.hasMoreReady() {
		return false
	}
	return !slices.ContainsFunc(s.list.first(s.list.len()), func(t rankedTrigger) bool { return s.probed[t.key] == nil })
}
