package events

import (
	"context"
	"sync"

	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/operator"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// A survey keeps what ListObservers has seen, so that later requests need not read it again: see [operator.WithSurvey]. A nil
// *survey knows nothing.
type survey struct {
	withoutPartitions sync.Map // of eventlog.ObserverKey
}

// surveyOf returns nil outside of a survey.
func surveyOf(ctx context.Context, e *Events) *survey { return operator.SurveyState[survey](ctx, e) }

// notePartitions gets all observers, and some partitions of each one that has any.
func (s *survey) notePartitions(observers []schema.ObserverRow, partitions *table.Read[schema.PartitionRow]) {
	if s == nil {
		return
	}
	hasPartitions := map[int64]bool{}
	for p := range partitions.Each {
		hasPartitions[p.Observer] = true
	}
	for _, o := range observers {
		if !hasPartitions[o.Key] {
			s.withoutPartitions.Store(o.State.Key, true)
		}
	}
}

// hasNoPartitions reports whether the survey knows that an observer has set no partition aside.
func (s *survey) hasNoPartitions(key eventlog.ObserverKey) bool {
	if s == nil {
		return false
	}
	_, ok := s.withoutPartitions.Load(key)
	return ok
}
