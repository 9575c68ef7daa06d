package schema

import (
	"math"
	"time"

	"github.com/countersign/countersign/occurrence"
)

// A Section is a range of the due index that a claim reads from its beginning.
type Section uint8

// The sections of a trigger, in the order of the index. The first two have the phase Ready.
const (
	RequeuedSection Section = iota // by priority and due time
	ReadySection                   // by slot or priority, and by number
	DelayedSection                 // by due time
	LeasedSection                  // by the end of the lease
)

// Phase returns that of the section's jobs.
func (s Section) Phase() Phase { return [...]Phase{Ready, Ready, Delayed, Leased}[s] }

// Start returns a value of the column at that is before all jobs of the section, and after those of the one before.
func (s Section) Start() int64 {
	if s == ReadySection {
		return LastRequeued
	}
	return math.MinInt64
}

// LastDue returns the greatest value of the column at that a due job of the section can have.
func (s Section) LastDue(now time.Time) int64 {
	switch s {
	case RequeuedSection:
		return LastRequeued
	case ReadySection:
		return occurrence.MaxPriority
	}
	return now.UnixMicro()
}

// Section returns where an unfinished job is. It needs the columns phase and at.
func (r *OccurrenceRow) Section() Section {
	switch {
	case r.Phase == Leased:
		return LeasedSection
	case r.Phase == Delayed:
		return DelayedSection
	case r.At < LastRequeued:
		return RequeuedSection
	}
	return ReadySection
}

// Each priority has a range of values for the due times of requeued jobs. That is stored format: see "The column at" in ARCHITECTURE.md.
const (
	finePriorities = 15      // on each side of 0
	fineRange      = 1 << 52 // µs until the year 2112
	coarseShift    = 15
	coarseRange    = fineRange >> coarseShift

	// LastRequeued is after the first section, and before all slots.
	LastRequeued = -(2*occurrence.MaxPriority + 3) * hashes
)

// requeuedAt returns the column at of a job in the first section.
func (r *OccurrenceRow) requeuedAt() int64 {
	priority := int64(r.Priority)
	// The ranges of this priority and of all lower ones lie between its start and the section's end.
	ranges := priority + occurrence.MaxPriority + 1
	fineRanges := min(max(priority+finePriorities+1, 0), 2*finePriorities+1)
	start := LastRequeued - fineRanges*fineRange - (ranges-fineRanges)*coarseRange

	due := min(max(r.DueAt.UnixMicro(), 0), fineRange-1)
	if max(priority, -priority) > finePriorities {
		due >>= coarseShift
	}
	return start + due
}

// RequeuedRank returns the number that a requeued job would have if it had been recorded last at its due time, or 0 for any other job.
// It needs the columns due_at and acts.
func (r *OccurrenceRow) RequeuedRank() uint64 {
	if !r.DecodeActs().IsRequeued {
		return 0
	}
	return max(r.Number, NumberAt(r.DueAt)+1<<numberShift-1)
}
