package ops

import (
	"context"
	"fmt"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
)

func scheduleSubject(scope countersign.Scope, id string) countersign.Subject {
	return countersign.NewSubject(countersign.ScheduleSubject, scope.EventStore, scope.Namespace, id)
}

func scheduleItem(scope countersign.Scope, s occurrence.ScheduleStatus) Item {
	i := Item{
		Subject: scheduleSubject(scope, s.ID), Title: strings.TrimSpace(fmt.Sprintf("%s at %s %s", s.Trigger, s.Cron, s.TimeZone)), State: stateActive, Error: s.LastError,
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
	return []part{sortedPart(countersign.ScheduleSubject, func(ctx context.Context) ([]Item, error) {
		items := []Item{}
		for _, scope := range scopes {
			schedules, err := l.db.ListSchedules(ctx, scope)
			if err != nil {
				return nil, err
			}
			for _, s := range schedules {
				if (name == "" || s.Trigger == name) && (state != stateFailing || s.LastError != "") {
					items = append(items, scheduleItem(scope, s))
				}
			}
		}
		return keepState(f.keep(items), state), nil
	})}, err
}
