package jobs

import (
	"cmp"
	"time"

	"github.com/countersign/countersign/occurrence"
)

// configured returns the settings of a trigger after a request. What the request leaves zero stays as it is.
func configured(settings occurrence.Settings, req occurrence.ConfigureTrigger, now time.Time) occurrence.Settings {
	settings.AttemptLimit = cmp.Or(req.AttemptLimit, settings.AttemptLimit)
	settings.LiveLeases = cmp.Or(req.LiveLeases, settings.LiveLeases)
	settings.RateLimit = cmp.Or(req.RateLimit, settings.RateLimit)
	if req.NoRateLimit {
		settings.RateLimit = occurrence.RateLimit{}
	}
	switch {
	case req.Pause:
		settings.Paused = occurrence.Act{Operator: req.Operator, Reason: req.Reason, At: now}
	case req.Resume:
		settings.Paused = occurrence.Act{}
	}
	return settings
}

// configureAction names a request in the audit log.
func configureAction(req occurrence.ConfigureTrigger) string {
	switch {
	case req.Pause:
		return "pause"
	case req.Resume:
		return "resume"
	}
	return "configure"
}
