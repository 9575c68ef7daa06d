package inspector

import (
	"context"
	"slices"
	"time"

	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// Each search for what a record has caused must ask all queues and triggers, of which most had nothing to do at that time. So the
// searches of one look share what they have learnt about times without jobs. That can be out of date: see [inspect.FindCaused].

// fewTriggers is how many triggers are cheaper to ask each time than with one more statement.
const fewTriggers = 100

// gaps are times in which nothing was recorded or cancelled.
type gaps struct {
	ofQueue       map[int64]gap
	lastCancelled map[schema.QueueTriggerKey]int64 // the place of a trigger's last cancelled job; nil until they are read

	ahead      jobqueue.NumbersAhead
	aheadAmong []int64 // the queues that were read for it
}

// A gap is two numbers between which a queue has no job.
type gap struct{ after, before uint64 }

func (g gap) covers(other gap) bool { return g.after <= other.after && other.before <= g.before }

// cancellingSince returns those of the triggers that can have a job which was cancelled since a time.
func (s *causeSearch) cancellingSince(ctx context.Context, triggers []schema.QueueTriggerRow, since time.Time) ([]schema.QueueTriggerRow, error) {
	if !s.isSettled || len(s.triggers) <= fewTriggers { // of all queues, or none if only one was asked
		return triggers, nil
	}
	if s.known.lastCancelled == nil {
		all := section{s.inspector, s.triggers, []schema.Phase{schema.Cancelled, schema.Cancelled + schema.Pruned}}
		read := table.Find(lastPlaces, all.lookUps(table.LowestPosition)...)
		read.Limit = 1
		if err := s.db.Read(ctx, &read.Read); err != nil {
			return nil, err
		}
		s.work += read.LookUps.Len()
		s.known.lastCancelled = map[schema.QueueTriggerKey]int64{}
		for row := range read.Each {
			s.known.lastCancelled[row.QueueTrigger()] = max(s.known.lastCancelled[row.QueueTrigger()], row.At)
		}
	}
	return slices.DeleteFunc(slices.Clone(triggers), func(t schema.QueueTriggerRow) bool {
		last, hasCancelled := s.known.lastCancelled[schema.QueueTriggerKey{Queue: t.Queue, Trigger: t.Trigger}]
		return !hasCancelled || last < since.UnixMicro()
	}), nil
}
