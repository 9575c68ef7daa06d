package inspect

import (
	"math"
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
	Buckets [OutcomeBuckets]float64 // the oldest first; only an estimate has fractions

	Counted  int     // the jobs in Buckets that were read
	Variance float64 // of the sum of Buckets, from the chance in samples; that of several series is the sum of theirs

	IsEstimate bool // a part was extrapolated from a sample
	IsBorrowed bool // a part of that is the average of other tenants, which is only right in a sum of all tenants
	IsPartial  bool // a part is not known, and is left out
}

// Add adds another series.
func (s *OutcomeSeries) Add(other *OutcomeSeries) {
	for i, jobs := range other.Buckets {
		s.Buckets[i] += jobs
	}
	s.Counted += other.Counted
	s.Variance += other.Variance
	s.IsEstimate = s.IsEstimate || other.IsEstimate
	s.IsBorrowed = s.IsBorrowed || other.IsBorrowed
	s.IsPartial = s.IsPartial || other.IsPartial
}

// An OutcomeTotal is the number of jobs in a series, with its accuracy.
type OutcomeTotal struct {
	Jobs                  float64
	IsEstimate, IsPartial bool
}

// Total returns the sum of the buckets. An estimate is good enough if three standard deviations are within a fifth of
// it. Otherwise Total subtracts two of them, and returns that as a lower bound.
func (s *OutcomeSeries) Total() OutcomeTotal {
	var jobs float64
	for _, n := range s.Buckets {
		jobs += n
	}
	deviation := math.Sqrt(s.Variance)
	switch {
	case 3*deviation <= jobs/5:
		return OutcomeTotal{Jobs: jobs, IsEstimate: s.IsEstimate, IsPartial: s.IsPartial}
	case jobs-2*deviation > float64(s.Counted):
		return OutcomeTotal{Jobs: jobs - 2*deviation, IsEstimate: true, IsPartial: true}
	}
	return s.LowerBound()
}

// LowerBound returns only the jobs that were read.
func (s *OutcomeSeries) LowerBound() OutcomeTotal {
	return OutcomeTotal{Jobs: float64(s.Counted), IsPartial: true}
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
