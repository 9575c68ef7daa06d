package record

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/cron"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops/model"
)

// scheduleTitle says when a schedule ticks: in words, or else with its expression.
func scheduleTitle(s occurrence.Schedule) string {
	if e, err := cron.Parse(s.Cron, s.TimeZone); err == nil {
		if words := e.Words(); words != "" {
			return inspect.Label(s.Trigger) + " " + words
		}
	}
	return strings.TrimSpace(fmt.Sprintf("%s at %s %s", inspect.Label(s.Trigger), s.Cron, s.TimeZone))
}

// ScheduleItem returns the item of a schedule, without its last run.
func ScheduleItem(scope countersign.Scope, s occurrence.ScheduleStatus) model.Item {
	i := model.Item{
		Subject: ScheduleSubject(scope, s.ID), Title: scheduleTitle(s.Schedule), State: StateActive, Error: s.LastError,
		Name: s.Trigger, Tenant: scope.Namespace,
	}
	next, err := s.Next()
	i.Due = next
	switch {
	case s.LastError != "":
		i.State = StateFailing
		i.Note = "Its last tick could not be recorded." + adviseOnTick(s.LastError)
	case err != nil:
		i.Note = "This program can't compute its ticks: " + err.Error()
	case next.IsZero():
		i.Note = "It never ticks."
	}
	return i
}

// adviseOnTick returns a space and the advice for the error of a schedule, of which only the text is stored. It returns
// "" for errors that have their own advice, such as that of a clock that was set back.
func adviseOnTick(lastError string) string {
	switch {
	case strings.HasPrefix(lastError, "countersign: "+cron.ZoneField):
		return " A worker does not know its time zone. Import time/tzdata in that program, or install the zone data on its machine."
	case strings.HasPrefix(lastError, "occurrence: the payload"):
		return " Set the schedule again with a payload that its job kind accepts."
	}
	return ""
}

// How many runs of a schedule are looked for. A list shows only the last one that is found.
const (
	RunsOfRow   = 2
	RunsOfStory = 5
)

// A PlacedSchedule is a schedule with its queue.
type PlacedSchedule struct {
	Scope countersign.Scope
	occurrence.ScheduleStatus
}

// Name returns the key of the schedule in the result of [View.LastRuns].
func (s PlacedSchedule) Name() inspect.ScheduleName {
	return inspect.ScheduleName{Scope: s.Scope, ID: s.ID, Trigger: s.Trigger}
}

// A ScheduleRun is the job of a tick.
type ScheduleRun struct {
	At  time.Time // of the tick
	Job model.Item
}

// State returns the state of the run's job, or the reason of its wait.
func (r ScheduleRun) State() string { return cmp.Or(r.Job.Wait, r.Job.State) }

// HasFailed reports whether the run's job has failed, also if it is tried again.
func (r ScheduleRun) HasFailed() bool {
	return slices.Contains([]string{StateQuarantined, StateFailed, StateHeld, StateRetrying, string(jobwait.InDoubt)}, r.State())
}

// lastTicks returns the last n times of the expression that workers have passed. Not each of them has a job.
func (s PlacedSchedule) lastTicks(n int) (ticks []time.Time) {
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

// LastRuns returns up to n runs of each schedule, the latest first. Its reads don't grow with the schedules, nor its rows with their jobs.
//
// No index leads from a schedule to its jobs, but the time of a tick gives the id of its job. So it takes times from two sources. The
// expression gives the last ticks, however busy the trigger is. The trigger's last jobs give those before a gap, as after an outage, after
// skipped ticks, or after a change of the expression.
func (v *View) LastRuns(ctx context.Context, schedules []PlacedSchedule, n int) (map[inspect.ScheduleName][]ScheduleRun, error) {
	if len(schedules) == 0 {
		return nil, nil
	}
	recent, err := v.recentTicks(ctx, schedules, n)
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
		for _, at := range slices.Concat(s.lastTicks(n), recent[s.Name()]) {
			id := occurrence.ID(s.Scope, s.Trigger, s.Tick(at).IdempotencyID)
			if _, isKnown := tickOf[JobSubject(id)]; !isKnown {
				tickOf[JobSubject(id)] = tick{s.Name(), at}
				places = append(places, occurrence.ReadOccurrence{Scope: s.Scope, ID: id})
			}
		}
	}
	jobs, err := v.Reader.FindJobsAt(ctx, places)
	if err != nil {
		return nil, err
	}
	items, err := v.JobItems(ctx, jobs)
	if err != nil {
		return nil, err
	}
	slices.SortFunc(items, func(a, b model.Item) int { return tickOf[b.Subject].at.Compare(tickOf[a.Subject].at) })
	runs := map[inspect.ScheduleName][]ScheduleRun{}
	for _, job := range items {
		if t := tickOf[job.Subject]; len(runs[t.schedule]) < n {
			runs[t.schedule] = append(runs[t.schedule], ScheduleRun{t.at, job})
		}
	}
	return runs, nil
}

func (v *View) recentTicks(ctx context.Context, schedules []PlacedSchedule, n int) (map[inspect.ScheduleName][]time.Time, error) {
	names := make([]inspect.ScheduleName, len(schedules))
	for i, s := range schedules {
		names[i] = s.Name()
	}
	return v.Reader.RecentTicks(ctx, names, n)
}

// NoteLastRun adds the first of some runs to the item of a schedule. Its time is on the schedule's own clock, like the title's.
func (s PlacedSchedule) NoteLastRun(i *model.Item, runs []ScheduleRun) {
	if len(runs) == 0 {
		i.Note = cmp.Or(i.Note, "No recent run was found.") // another note says why
		return
	}
	i.LastRunState = runs[0].State()
	i.LastRunAt = runs[0].At
	if e, err := cron.Parse(s.Cron, s.TimeZone); err == nil {
		i.LastRunAt = i.LastRunAt.In(e.Zone())
	}
	AddNote(i, fmt.Sprintf("Last run: %s, %s, %s", i.LastRunAt.Format(time.DateTime+" MST"), i.LastRunState, runs[0].Job.Subject))
}
