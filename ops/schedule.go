package ops

import (
	"context"
	"fmt"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/cron"
	"github.com/countersign/countersign/internal/port/inspect"
	"github.com/countersign/countersign/occurrence"
)

func scheduleSubject(scope countersign.Scope, id string) countersign.Subject {
	return countersign.NewSubject(countersign.ScheduleSubject, scope.EventStore, scope.Namespace, id)
}

// scheduleTitle says when a schedule ticks: in words, or else with its expression.
func scheduleTitle(s occurrence.Schedule) string {
	if e, err := cron.Parse(s.Cron, s.TimeZone); err == nil {
		if words := e.Words(); words != "" {
			return inspect.Label(s.Trigger) + " " + words
		}
	}
	return strings.TrimSpace(fmt.Sprintf("%s at %s %s", inspect.Label(s.Trigger), s.Cron, s.TimeZone))
}

func scheduleItem(scope countersign.Scope, s occurrence.ScheduleStatus) Item {
	i := Item{
		Subject: scheduleSubject(scope, s.ID), Title: scheduleTitle(s.Schedule), State: stateActive, Error: s.LastError,
		Name: s.Trigger, Tenant: scope.Namespace,
	}
	next, err := s.Next()
	i.Due = next
	switch {
	case s.LastError != "":
		i.State = stateFailing
		i.Note = "Its last tick could not be recorded. Set the schedule again with a payload that its trigger accepts."
	case err != nil:
		i.Note = "This program can't compute its ticks: " + err.Error()
	case next.IsZero():
		i.Note = "It never ticks."
	}
	return i
}

func scheduleParts(ctx context.Context, l *look, f Filter) ([]part, error) {
	state := string(f.State)
	if f.Kind == "" {
		state = stateFailing
	}
	scopes, name, err := queuesOf(ctx, l, f)
	bySubject := map[countersign.Subject]placedSchedule{}
	all := sortedPart(countersign.ScheduleSubject, func(ctx context.Context) ([]Item, error) {
		items := []Item{}
		for _, scope := range scopes {
			schedules, err := l.db.ListSchedules(ctx, scope)
			if err != nil {
				return nil, err
			}
			for _, s := range schedules {
				if (name == "" || s.Trigger == name) && (state != stateFailing || s.LastError != "") {
					items = append(items, scheduleItem(scope, s))
					bySubject[scheduleSubject(scope, s.ID)] = placedSchedule{scope, s}
				}
			}
		}
		return keepState(f.keep(items), state), nil
	})
	return []part{{all.place, func(ctx context.Context, after string, limit int) ([]Item, string, error) {
		items, next, err := all.list(ctx, after, limit)
		if err != nil {
			return nil, "", err
		}
		return items, next, l.noteLastRuns(ctx, items, bySubject)
	}}}, err
}

// noteLastRuns adds the last run to the schedules of one page.
func (l *look) noteLastRuns(ctx context.Context, items []Item, bySubject map[countersign.Subject]placedSchedule) error {
	schedules := make([]placedSchedule, len(items))
	for n, i := range items {
		schedules[n] = bySubject[i.Subject]
	}
	runs, err := l.lastRuns(ctx, schedules, runsOfRow)
	if err != nil {
		return err
	}
	for n, s := range schedules {
		s.noteLastRun(&items[n], runs[s.name()])
	}
	return nil
}
