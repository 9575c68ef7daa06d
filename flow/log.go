package flow

import (
	"cmp"
	"log/slog"

	"github.com/countersign/countersign/internal/flowstore"
)

// A stepAttempt names one attempt at a step or its undo in the log.
type stepAttempt struct {
	step   string
	number int // from 1
}

// currentAttempt returns the attempt that is being made, or whose call is being looked up.
func (s *step) currentAttempt() stepAttempt {
	return stepAttempt{step: cmp.Or(s.undoes, s.Name), number: s.Attempts + 1}
}

// noteEndIn follows an attempt that has suspended the run.
func (f *Run) noteEndIn(attempt stepAttempt) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.verdict != nil {
		f.verdict.endedIn = attempt
	}
}

// logOf returns the logger for lines about an attempt, or about the whole flow if the attempt is zero.
func (f *Run) logOf(attempt stepAttempt) *slog.Logger {
	log := f.live.attempt.Host().Logger()
	if attempt == (stepAttempt{}) {
		return log
	}
	return log.With("step", attempt.step, "attempt", attempt.number)
}

// logVerdict logs how a run has ended, if that is a failure.
func (f *Run) logVerdict(v verdict) {
	log := func() *slog.Logger { return f.logOf(v.endedIn) } // most runs log nothing
	switch {
	case v.IsHeld:
		log().Error("worker: a flow is held", "error", v.Error)
	case v.End != nil && v.End.State == flowstore.Failed: // only a warning, because a declined card also fails a flow
		log().Warn("worker: a flow has failed", "error", textOf(&finalError{*v.End.Failure}))
	case v.doubt != nil:
		log().Warn("worker: a job waits for a call that is in doubt", "error", v.Error)
	case v.isOutage:
		log().Warn("worker: a job waits for the store, and no attempt counts", "error", v.Error)
	case v.Error != "" && !v.isLongThrottle:
		log().Warn("worker: an attempt has failed", "error", v.Error)
	}
}
