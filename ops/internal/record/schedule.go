package record

import (
	"fmt"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/cron"
	"github.com/countersign/countersign/internal/inspect"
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
		i.Note = "Its last tick could not be recorded. Set the schedule again with a payload that its job kind accepts."
	case err != nil:
		i.Note = "This program can't compute its ticks: " + err.Error()
	case next.IsZero():
		i.Note = "It never ticks."
	}
	return i
}
