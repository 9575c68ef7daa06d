package jobhost

import "github.com/countersign/countersign"

// Schedules is the part of a store's port that tells a worker more of its schedules than when they tick next. The
// ticks themselves stay a public call, so that a wrapper sees them.
type Schedules interface {
	// ListenForSchedules returns a channel that is closed when a schedule of the scope may have been added or changed.
	// Call leave when you stop waiting.
	ListenForSchedules(scope countersign.Scope) (changed <-chan struct{}, leave func())
	// TakeScheduleProblems returns what the ticks of this handle have found in the scope since the last call.
	TakeScheduleProblems(scope countersign.Scope) []ScheduleProblem
}

// A ScheduleProblem is about a schedule that records no jobs, or the same ones as another. With neither a LastError
// nor a Twin, no date matches its expression.
type ScheduleProblem struct {
	Schedule  string // its subject
	LastError string // why its tick was not recorded
	Twin      string // the subject of the other schedule; it is reported only once
}
