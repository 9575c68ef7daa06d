package inspect

import (
	"context"
	"time"

	"github.com/countersign/countersign"
)

// An OutcomeReader is a [Reader] that can tell how jobs and flows have ended.
type OutcomeReader interface {
	// CountOutcomes counts the jobs that have ended in a period. The number of rows that it reads is bounded, whatever
	// the number of jobs. The result says which counts that has made inexact.
	CountOutcomes(ctx context.Context, req CountOutcomes) (OutcomeReport, error)

	// FindFailureStreaks returns a streak for each kind whose latest flows in these queues have all failed, sorted by
	// kind. It passes over cancelled flows. length is the number of flows in a streak, and is at least 1.
	FindFailureStreaks(ctx context.Context, scopes []countersign.Scope, length int) ([]FailureStreak, error)
}

// CountOutcomes is the request of [OutcomeReader.CountOutcomes].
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

// An OutcomeReport is the result of [OutcomeReader.CountOutcomes].
type OutcomeReport struct {
	// Counts has the triggers that were read. The value is nil if no job has ended in the period.
	Counts map[QueueTrigger]*OutcomeCounts

	// Skipped has the triggers for which no rows were left. The other tenants with the same kind are a fair sample.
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

	IsEstimate bool // a part was extrapolated from a sample
	IsPartial  bool // a part is not known, and is left out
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
