package schema

import (
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/cron"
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

// Status returns the schedule as users see it. A worker of release 1c69713 leaves an error if it can't read a newer syntax. That
// says nothing about the schedule: such a worker leaves its ticks to others.
func (r ScheduleRow) Status() occurrence.ScheduleStatus {
	s := r.ScheduleStatus
	if isSyntaxError(s) && s.Check() == nil {
		s.LastError = ""
	}
	if r.IsRewound() {
		s.Through = time.UnixMicro(r.Wake.At - 1).UTC()
	}
	return s
}

func isSyntaxError(s occurrence.ScheduleStatus) bool {
	if s.LastError == "" {
		return false
	}
	isAbout := func(field string) bool {
		return strings.HasPrefix(s.LastError, (&countersign.MalformedError{Field: field}).Error())
	}
	if isAbout(cron.ZoneField) { // if this machine knows the name as it is, the other one lacks its time zones
		_, err := time.LoadLocation(s.TimeZone)
		return err != nil
	}
	return isAbout(cron.ExpressionField)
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
	}
},
	table.Index{Name: "schedules_wake", Columns: "event_store wake_at queue_key schedule_id"})
