package counts

import (
	"context"
	"slices"
	"sync"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// A Survey answers requests about single queues from batches: see [port.WithSurvey]. The first request about a queue reads the
// answers for its whole batch. Queues that ListQueues has not returned are read as usual.
type Survey struct {
	mu     sync.Mutex
	groups map[countersign.Scope]*queueGroup
}

// A queueGroup is a batch of queues, with the answers that were read for it. schedules is nil until then.
type queueGroup struct {
	queues  []schema.QueueRow
	tallied map[countersign.Scope]bool // the queues whose tallies were read

	// These are removed when they are returned, so that no two callers share them.
	tallies   map[countersign.Scope][]*tally
	schedules map[countersign.Scope][]occurrence.ScheduleStatus
}

// begin divides the queues of the store into batches.
func (s *Survey) begin(queues []schema.QueueRow) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.groups = make(map[countersign.Scope]*queueGroup, len(queues))
	for some := range slices.Chunk(queues, table.PageRows) {
		group := &queueGroup{
			queues:  some,
			tallied: map[countersign.Scope]bool{},
			tallies: map[countersign.Scope][]*tally{},
		}
		for _, queue := range some {
			s.groups[queue.Scope] = group
		}
	}
}

// with calls f with the batch of a queue, if it has one. s can be nil.
func (s *Survey) with(scope countersign.Scope, f func(*queueGroup) error) error {
	if s == nil {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	group := s.groups[scope]
	if group == nil {
		return nil
	}
	return f(group)
}

// takeTallies returns what ReadQueue reports, if the survey has it.
func (s *Survey) takeTallies(ctx context.Context, db driver.Reader, scope countersign.Scope) (found []*tally, ok bool, err error) {
	err = s.with(scope, func(g *queueGroup) error {
		if !g.tallied[scope] {
			if err := g.readTallies(ctx, db); err != nil {
				return err
			}
		}
		found, ok = g.tallies[scope]
		delete(g.tallies, scope)
		return nil
	})
	return found, ok, err
}

// readTallies reads the tallies of the queues in the focus of ctx, unless they were read before.
func (g *queueGroup) readTallies(ctx context.Context, db driver.Reader) error {
	focus := port.MarksOf(ctx).Focus
	queues := slices.DeleteFunc(slices.Clone(g.queues), func(queue schema.QueueRow) bool {
		isInFocus := focus == nil || focus[queue.Scope]
		return g.tallied[queue.Scope] || !isInFocus
	})
	triggers, err := jobqueue.ReadTriggersOf(ctx, db, queues)
	if err != nil {
		return err
	}
	scopes := make(map[int64]countersign.Scope, len(queues))
	for _, queue := range queues {
		scopes[queue.Key] = queue.Scope
	}
	byKey, err := readTallies(ctx, db, scopes, triggers, openStates)
	if err != nil {
		return err
	}
	for scope, tallies := range listsByScope(queues, byKey) {
		g.tallies[scope] = tallies
		g.tallied[scope] = true
	}
	return nil
}

// TakeSchedules returns the result of ListSchedules, if the survey has it.
func (s *Survey) TakeSchedules(ctx context.Context, db driver.Reader, scope countersign.Scope) (found []occurrence.ScheduleStatus, ok bool, err error) {
	err = s.with(scope, func(g *queueGroup) error {
		if g.schedules == nil {
			read := table.Find(jobqueue.SchedulesOf)
			for _, queue := range g.queues {
				read.Add(schema.ScheduleRow{Queue: queue.Key})
			}
			if err := db.Read(ctx, &read.Read); err != nil {
				return err
			}
			byKey := map[int64][]occurrence.ScheduleStatus{}
			for row := range read.Each {
				byKey[row.Queue] = append(byKey[row.Queue], row.Status())
			}
			g.schedules = listsByScope(g.queues, byKey)
		}
		found, ok = g.schedules[scope]
		delete(g.schedules, scope)
		return nil
	})
	return found, ok, err
}

// listsByScope has a list for each of the queues, which is not nil.
func listsByScope[V any](queues []schema.QueueRow, byKey map[int64][]V) map[countersign.Scope][]V {
	lists := make(map[countersign.Scope][]V, len(queues))
	for _, queue := range queues {
		lists[queue.Scope] = append([]V{}, byKey[queue.Key]...)
	}
	return lists
}
