package schema

import (
	"time"

	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// A ScheduleRow is a schedule, with the time up to which its ticks are recorded.
type ScheduleRow struct {
	Queue int64
	occurrence.ScheduleStatus
	Wake Wake // at its first tick after Through, but see [ScheduleRow.IsRewound]
}

// IsRewound reports whether the schedule's next tick is not after Through, because the clock was set back.
func (r ScheduleRow) IsRewound() bool { return r.Wake.At != 0 && r.Wake.At <= r.Through.UnixMicro() }

// Status returns the schedule as users see it.
func (r ScheduleRow) Status() occurrence.ScheduleStatus {
	s := r.ScheduleStatus
	if r.IsRewound() {
		s.Through = time.UnixMicro(r.Wake.At - 1).UTC()
	}
	return s
}

// ScheduleTable has the rows of schedules.
var ScheduleTable = table.New("schedules", func(r *ScheduleRow) []table.Column {
	return []table.Column{
		table.Key("queue_key", &r.Queue),
		table.Key("schedule_id", &r.ID).Max(scheduleIDBytes),
		table.Required("trigger_id", &r.Trigger).Max(idBytes),
		table.Required("cron", &r.Cron),
		table.Optional("time_zone", &r.TimeZone),
		table.Optional("missed", (*string)(&r.Missed)).Max(wordBytes),
		table.Required("payload", &r.Payload).Max(occurrence.MaxPayloadBytes),
		table.Required("through", &r.Through),
		table.Optional("last_error", &r.LastError),
		table.Optional("event_store", &r.Wake.EventStore).Max(idBytes),
		table.Optional("wake_at", &r.Wake.At),
		table.Optional("skip_if_unfinished", &r.SkipIfUnfinished),
		table.Optional("limit_key", &r.LimitKey).Max(idBytes),
	}
},
	table.Index{Name: "schedules_wake", Columns: "event_store wake_at queue_key schedule_id"})
