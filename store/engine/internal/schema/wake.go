package schema

import (
	"slices"
	"time"
)

// A Wake is a row's entry in the wake index of its table. That index finds what needs a worker in all queues of an event store,
// without a look at each queue. The zero Wake is no entry.
//
// An entry can be too early, but never too late.
type Wake struct {
	EventStore string
	At         int64 // the level of a due job, a Unix time in µs, or such a time plus wakeStopping
}

const (
	// WakeNow is the first level, which is that of priority 0. Due jobs that release 8df8771 has written have it with any priority.
	WakeNow = 1
	// FirstWakeTime is behind all levels.
	FirstWakeTime = firstNegativeLevel + levelsPerSign
	// wakeStopping is behind all times.
	wakeStopping = 1 << 62
)

// The entry of a due job is the level of its priority. The jobs of a level are ordered by trigger and queue, so a scan can skip each
// backlog as a whole. After WakeNow come the levels of the positive priorities and then of the negative ones, each from high to low.
//
// Each of the usual priorities has a level of its own, and those between two of them share one. So a trigger has its jobs in few
// levels, even if each has another priority.
const (
	levelsPerSign      = 2 * int64(len(usualPriorities))
	firstNegativeLevel = WakeNow + 1 + levelsPerSign
)

// usualPriorities ascend to the highest one. Their negatives are usual too. They are a part of the stored format.
var usualPriorities = [...]int{
	1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17, 18, 19, 20, 30, 40, 50, 60, 70, 80, 90,
	100, 200, 300, 400, 500, 600, 700, 800, 900, 1_000, 2_000, 3_000, 4_000, 5_000, 6_000, 7_000, 8_000, 9_000,
	10_000, 20_000, 30_000, 40_000, 50_000, 60_000, 70_000, 80_000, 90_000,
	100_000, 200_000, 300_000, 400_000, 500_000, 600_000, 700_000, 800_000, 900_000, 1_000_000,
}

// findUsual returns the index of the first usual priority that is at least as far from 0, and whether it is as far.
func findUsual(priority int) (index int, isUsual bool) {
	index, isUsual = slices.BinarySearch(usualPriorities[:], max(priority, -priority))
	return min(index, len(usualPriorities)-1), isUsual
}

// levelOf returns the level of a priority.
func levelOf(priority int) int64 {
	if priority == 0 {
		return WakeNow
	}
	index, isUsual := findUsual(priority)
	distance := 2 * int64(index)
	if isUsual {
		distance++
	}
	if priority > 0 {
		return firstNegativeLevel - 1 - distance
	}
	return firstNegativeLevel + distance
}

// LevelsAbove returns the range of the levels whose priorities are all higher than this one. It excludes end.
func LevelsAbove(priority int) (from, end int64) {
	switch {
	case priority > 0:
		return WakeNow + 1, levelOf(priority)
	case priority < 0:
		return WakeNow, levelOf(priority)
	}
	return WakeNow + 1, firstNegativeLevel
}

// HighestInLevel returns the highest priority that has the same level as this one.
func HighestInLevel(priority int) int {
	index, isUsual := findUsual(priority)
	switch {
	case isUsual || priority == 0:
		return priority
	case priority > 0:
		return usualPriorities[index] - 1
	}
	return -usualPriorities[index-1] - 1
}

// ReadyWake returns the entry of a due job.
func ReadyWake(eventStore string, priority int) Wake { return Wake{eventStore, levelOf(priority)} }

// TimedWake returns the entry for a Unix time in µs.
func TimedWake(eventStore string, at int64) Wake { return Wake{eventStore, max(at, WakeNow+1)} }

// StoppingWake returns the entry of a cancelled job that may run until a time: see [OccurrenceRow.IsStopping].
func StoppingWake(eventStore string, until int64) Wake { return Wake{eventStore, wakeStopping + until} }

// SetWake sets the entry that the columns phase, at and ended_at call for.
func (r *OccurrenceRow) SetWake(eventStore string) {
	switch {
	case r.Phase == Ready && !r.IsBlocked():
		r.Wake = ReadyWake(eventStore, r.ReadyPriority())
	case r.Phase == Delayed || r.Phase == Leased:
		r.Wake = Wake{eventStore, max(r.At, WakeNow)}
	case r.IsStopping():
		r.Wake = StoppingWake(eventStore, r.At)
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

// LacksWake reports whether the wake index leads a claim to an unfinished job too late, or never.
func (r *OccurrenceRow) LacksWake(eventStore string) bool {
	if r.Phase >= Completed || r.IsBlocked() {
		return false
	}
	right := *r
	right.SetWake(eventStore)
	return r.Wake.EventStore != eventStore || r.Wake.At > max(right.Wake.At, FirstWakeTime-1)
}

// HasRightWake reports whether the entry leads a claim to the job when it is due, and not before.
func (r *OccurrenceRow) HasRightWake(eventStore string, now time.Time) bool {
	right := *r
	right.SetWake(eventStore)
	isAmongDue := r.Wake.EventStore == eventStore && r.Wake.At < FirstWakeTime
	return r.Wake == right.Wake || (r.IsDue(now) && isAmongDue)
}
