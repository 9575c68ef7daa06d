package schema

import (
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// A ScheduleRow is a schedule, with the time up to which its ticks are recorded.
type ScheduleRow struct {
	Queue int64
	occurrence.ScheduleStatus
	Wake Wake // at its first tick after Through
}

// ScheduleTable has the rows of schedules.
var ScheduleTable = table.New("schedules", func(r *ScheduleRow) []table.Column {
	return []table.Column{
		table.Key("queue_key", &r.Queue),
		table.Key("schedule_id", &r.ID),
		table.Required("trigger_id", &r.Trigger),
		table.Required("cron", &r.Cron),
		table.Optional("time_zone", &r.TimeZone),
		table.Optional("missed", (*string)(&r.Missed)),
		table.Required("payload", &r.Payload),
		table.Required("through", &r.Through),
		table.Optional("last_error", &r.LastError),
		table.Optional("event_store", &r.Wake.EventStore),
		table.Optional("wake_at", &r.Wake.At),
	}
},
	table.Index{Name: "schedules_wake", Columns: "event_store wake_at queue_key schedule_id"})
