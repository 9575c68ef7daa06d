package ops

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/cron"
	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/internal/port/inspect"
	"github.com/countersign/countersign/occurrence"
)

// How many runs of a schedule are looked for. A list shows only the last one that is found.
const (
	runsOfRow   = 2
	runsOfStory = 5
)

// A placedSchedule is a schedule with its queue.
type placedSchedule struct {
	scope countersign.Scope
	occurrence.ScheduleStatus
}

func (s placedSchedule) name() inspect.ScheduleName {
	return inspect.ScheduleName{Scope: s.scope, ID: s.ID, Trigger: s.Trigger}
}

// A scheduleRun is the job of a tick.
type scheduleRun struct {
	at  time.Time // of the tick
	job Item
}

// state returns the state of the run's job, or the reason of its wait.
func (r scheduleRun) state() string { return cmp.Or(r.job.Wait, r.job.State) }

func (r scheduleRun) hasFailed() bool {
	return slices.Contains([]string{stateQuarantined, stateFailed, stateHeld, stateRetrying, string(jobwait.InDoubt)}, r.state())
}

// lastTicks returns the last n times of the expression that workers have passed. Not each of them has a job.
func (s placedSchedule) lastTicks(n int) (ticks []time.Time) {
	e, err := cron.Parse(s.Cron, s.TimeZone)
	if err != nil { // the item's note says so
		return nil
	}
	for until := s.Through; len(ticks) < n; {
		tick := e.Last(until)
		if tick.IsZero() {
			break
		}
		ticks = append(ticks, tick)
		until = tick.Add(-time.Second)
	}
	return ticks
}

// lastRuns returns up to n runs of each schedule, the latest first. Its reads don't grow with the schedules, nor its rows with their jobs.
//
// No index leads from a schedule to its jobs, but the time of a tick gives the id of its job. So it takes times from two sources. The
// expression gives the last ticks, however busy the trigger is. The trigger's last jobs give those before a gap, as after an outage, after
// skipped ticks, or after a change of the expression.
func (l *look) lastRuns(ctx context.Context, schedules []placedSchedule, n int) (map[inspect.ScheduleName][]scheduleRun, error) {
	if len(schedules) == 0 {
		return nil, nil
	}
	recent, err := l.recentTicks(ctx, schedules, n)
	if err != nil {
		return nil, err
	}
	type tick struct {
		schedule inspect.ScheduleName
		at       time.Time
	}
	tickOf := map[countersign.Subject]tick{}
	var places []occurrence.ReadOccurrence
	for _, s := range schedules {
		for _, at := range slices.Concat(s.lastTicks(n), recent[s.name()]) {
			id := occurrence.ID(s.scope, s.Trigger, s.Tick(at).IdempotencyID)
			if _, isKnown := tickOf[jobSubject(id)]; !isKnown {
				tickOf[jobSubject(id)] = tick{s.name(), at}
				places = append(places, occurrence.ReadOccurrence{Scope: s.scope, ID: id})
			}
		}
	}
	jobs, err := l.reader.FindJobsAt(ctx, places)
	if err != nil {
		return nil, err
	}
	items, err := l.jobItems(ctx, jobs)
	if err != nil {
		return nil, err
	}
	slices.SortFunc(items, func(a, b Item) int { return tickOf[b.Subject].at.Compare(tickOf[a.Subject].at) })
	runs := map[inspect.ScheduleName][]scheduleRun{}
	for _, job := range items {
		if t := tickOf[job.Subject]; len(runs[t.schedule]) < n {
			runs[t.schedule] = append(runs[t.schedule], scheduleRun{t.at, job})
		}
	}
	return runs, nil
}

// recentTicks finds nothing in a store without our private reads.
func (l *look) recentTicks(ctx context.Context, schedules []placedSchedule, n int) (map[inspect.ScheduleName][]time.Time, error) {
	reader, ok := l.reader.(inspect.TickReader)
	if !ok {
		return nil, nil
	}
	names := make([]inspect.ScheduleName, len(schedules))
	for i, s := range schedules {
		names[i] = s.name()
	}
	return reader.RecentTicks(ctx, names, n)
}

// noteLastRun adds the first of some runs to the item of a schedule. Its time is on the schedule's own clock, like the title's.
func (s placedSchedule) noteLastRun(i *Item, runs []scheduleRun) {
	if len(runs) == 0 {
		i.Note = cmp.Or(i.Note, "No recent run was found.") // another note says why
		return
	}
	at := runs[0].at
	if e, err := cron.Parse(s.Cron, s.TimeZone); err == nil {
		at = at.In(e.Zone())
	}
	i.addNote(fmt.Sprintf("Last run: %s, %s, %s", at.Format(time.DateTime+" MST"), runs[0].state(), runs[0].job.Subject))
}
