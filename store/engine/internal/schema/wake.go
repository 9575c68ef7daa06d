package schema

import "time"

// A Wake is a row's entry in the wake index of its table. That index finds what needs a worker in all queues of an event store,
// without a look at each queue. The zero Wake is no entry.
//
// An entry is only a hint. Older releases write none, and leave an entry as it is when they change its row.
type Wake struct {
	EventStore string
	At         int64 // WakeNow, a Unix time in µs, or such a time plus wakeHeld
}

const (
	// WakeNow is before all times. Its jobs are ordered by trigger and queue, so a scan can skip each backlog as a whole.
	WakeNow = 1
	// wakeHeld is behind all times.
	wakeHeld = 1 << 62
)

// TimedWake returns the entry for a Unix time in µs.
func TimedWake(eventStore string, at int64) Wake { return Wake{eventStore, max(at, WakeNow+1)} }

// HeldWake returns the entry of a cancelled job that may run until a time: see [OccurrenceRow.IsHeld].
func HeldWake(eventStore string, until int64) Wake { return Wake{eventStore, wakeHeld + until} }

// SetWake sets the entry that the columns phase, at and ended_at call for.
func (r *OccurrenceRow) SetWake(eventStore string) {
	switch {
	case r.Phase == Ready && !r.IsBlocked():
		r.Wake = Wake{eventStore, WakeNow}
	case r.Phase == Delayed || r.Phase == Leased:
		r.Wake = Wake{eventStore, max(r.At, WakeNow)}
	case r.IsHeld():
		r.Wake = HeldWake(eventStore, r.At)
	default:
		r.Wake = Wake{}
	}
}

// IsDue reports whether a claim would consider the job.
func (r *OccurrenceRow) IsDue(now time.Time) bool {
	if r.Phase == Ready {
		return !r.IsBlocked()
	}
	return (r.Phase == Delayed || r.Phase == Leased) && r.At <= now.UnixMicro()
}

// HasRightWake reports whether the entry leads a claim to the job when it is due, and not before.
func (r *OccurrenceRow) HasRightWake(eventStore string, now time.Time) bool {
	right := *r
	right.SetWake(eventStore)
	return r.Wake == right.Wake || r.IsDue(now) && r.Wake == Wake{eventStore, WakeNow}
}
