package inspect

import (
	"cmp"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
)

// A ScheduleName names a schedule, and the trigger of its jobs.
type ScheduleName struct {
	Scope       countersign.Scope
	ID, Trigger string
}

// A ScheduleKey is the same for the schedules of a queue that record the same job at the same times. Such twins usually come from
// a deployment that has changed a schedule's id, and has left the old schedule ticking.
type ScheduleKey struct{ trigger, cron, zone, payload string }

// KeyOfSchedule returns the key of a stored schedule.
func KeyOfSchedule(s occurrence.Schedule) ScheduleKey {
	return ScheduleKey{trigger: s.Trigger, cron: s.Cron, zone: cmp.Or(s.TimeZone, "UTC"), payload: string(s.Payload)}
}
