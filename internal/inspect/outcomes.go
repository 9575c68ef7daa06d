package inspect

import (
	"time"

	"github.com/countersign/countersign"
)

// CountOutcomes is the request of [Reader.CountOutcomes].
type CountOutcomes struct {
	Triggers     []QueueTrigger
	Since, Until time.Time // both belong to the period
	StreakLength int       // of the streaks to find within the period; at least 1
}

// A QueueTrigger is a kind of jobs or flows in one queue.
type QueueTrigger struct {
	Scope   countersign.Scope
	Trigger string
}

// An OutcomeReport is the result of [Reader.CountOutcomes].
type OutcomeReport struct {
	// Counts has the triggers that were read. The value is nil if no job has ended in the period.
	Counts map[QueueTrigger]*OutcomeCounts

	// Skipped has the triggers for which no rows were left. They can have any number of jobs.
	Skipped map[QueueTrigger]bool

	Streaks []FailureStreak // among the triggers of Counts
}

// An Outcome is a way in which a job or a flow can end.
type Outcome int

// The outcomes.
const (
	Completed Outcome = iota
	Failed            // a flow has failed, or a job is quarantined
	Cancelled         // also replaced or discarded
	NumOutcomes
)

// OutcomeBuckets is the number of equal parts into which a period is divided.
const OutcomeBuckets = 60

// OutcomeCounts has a series for each [Outcome].
type OutcomeCounts [NumOutcomes]OutcomeSeries

// An OutcomeSeries says how many jobs have ended with one outcome.
type OutcomeSeries struct {
	Buckets   [OutcomeBuckets]int // the oldest first
	IsPartial bool                // there can be more jobs than were counted
}

// Add adds another series.
func (s *OutcomeSeries) Add(other *OutcomeSeries) {
	for i, jobs := range other.Buckets {
		s.Buckets[i] += jobs
	}
	s.IsPartial = s.IsPartial || other.IsPartial
}

// Total returns the sum of the buckets.
func (s *OutcomeSeries) Total() (jobs int) {
	for _, n := range s.Buckets {
		jobs += n
	}
	return jobs
}

// A FailureStreak is the latest flows of a kind, which have all failed.
type FailureStreak struct {
	Trigger string
	Flows   []FailedFlow // the latest first
}

// A FailedFlow is one flow of a [FailureStreak].
type FailedFlow struct {
	Scope         countersign.Scope
	IdempotencyID string
	EndedAt       time.Time
	Error         string // can quote a payload
}
