package schedules

import (
	"cmp"
	"slices"
	"sync"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/jobhost"
)

// problems keeps the findings of ticks until a worker takes them. It has at most two entries for each schedule.
type problems struct {
	mu    sync.Mutex
	found map[problemKey]jobhost.ScheduleProblem
}

type problemKey struct {
	queue    countersign.Scope
	schedule string
	isTwin   bool
}

func (p *problems) note(queue countersign.Scope, problem jobhost.ScheduleProblem) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.found == nil {
		p.found = map[problemKey]jobhost.ScheduleProblem{}
	}
	p.found[problemKey{queue, problem.Schedule, problem.Twin != ""}] = problem
}

// TakeScheduleProblems implements [jobhost.Schedules].
func (sc *Scheduler) TakeScheduleProblems(scope countersign.Scope) (taken []jobhost.ScheduleProblem) {
	scope = cmp.Or(scope, countersign.DefaultScope())
	sc.problems.mu.Lock()
	defer sc.problems.mu.Unlock()
	for key, problem := range sc.problems.found {
		if scope == key.queue || scope == (countersign.Scope{EventStore: key.queue.EventStore}) {
			taken = append(taken, problem)
			delete(sc.problems.found, key)
		}
	}
	slices.SortFunc(taken, func(a, b jobhost.ScheduleProblem) int { return cmp.Compare(a.Schedule, b.Schedule) })
	return taken
}

// ListenForSchedules implements [jobhost.Schedules].
func (sc *Scheduler) ListenForSchedules(scope countersign.Scope) (changed <-chan struct{}, leave func()) {
	return sc.handle.Shared.Signals.Listen(scheduleNotice(cmp.Or(scope, countersign.DefaultScope()).EventStore))
}

// noteTwins notes once each schedule that records the same job as another one of its queue. Twins are due together, so
// it needs no read.
func (sc *Scheduler) noteTwins(scopes map[int64]countersign.Scope, plans []*tickPlan) {
	type twinKey struct {
		queue    int64
		schedule inspect.ScheduleKey
	}
	firstIDs := map[twinKey]string{}
	for _, plan := range plans {
		row := plan.before
		key := twinKey{row.Queue, inspect.KeyOfSchedule(row.Schedule)}
		twin, hasTwin := firstIDs[key]
		if !hasTwin {
			firstIDs[key] = row.ID
			continue
		}
		if _, isKnown := sc.knownTwins.LoadOrStore(keyOfSchedule(row), true); isKnown {
			continue
		}
		scope := scopes[row.Queue]
		problem := jobhost.ScheduleProblem{Schedule: scheduleSubject(scope, row.ID), Twin: scheduleSubject(scope, twin)}
		sc.problems.note(scope, problem)
	}
}
