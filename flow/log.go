package flow

import "github.com/countersign/countersign/internal/port/flowstore"

// logVerdict logs how a run has ended, if that is a failure.
func (f *Run) logVerdict(v verdict) {
	log := f.live.attempt.Host().Logger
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
