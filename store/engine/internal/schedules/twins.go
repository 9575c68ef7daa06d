package schedules

import (
	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/jobhost"
)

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
