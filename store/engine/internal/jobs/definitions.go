package jobs

import (
	"cmp"
	"time"

	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine/internal/schema"
)

// rateLimitRemoved is in the column defined if ConfigureTrigger has removed the rate limit before the first definition. The
// other columns can't tell that from a limit which was never set. Older releases read it as the zero definition.
const rateLimitRemoved = `{"NoRateLimit":true}`

// hasDefinition reports whether a definition was ever applied to the row of a trigger.
func hasDefinition(row schema.QueueTriggerRow) bool {
	return row.Defined != "" && row.Defined != rateLimitRemoved
}

// lacksDefinition reports whether a claim brings another definition of a trigger than its row has.
func lacksDefinition(row schema.QueueTriggerRow, req occurrence.ClaimOccurrences) bool {
	d, ok := req.Definitions[row.Trigger]
	return ok && row.Defined != schema.EncodeDefinition(d)
}

// withDefinition returns the row of a trigger after a claim has applied its definition.
func withDefinition(row schema.QueueTriggerRow, d occurrence.Definition, now time.Time) schema.QueueTriggerRow {
	switch {
	case hasDefinition(row):
		row.Settings = redefined(row.Settings, withDefaultLimits(row.Definition()), withDefaultLimits(d))
	case row.Leases == countAgain: // as for a new tenant: the queue was configured before it met the code
		row.Settings = completed(row.Settings, d, row.Defined == rateLimitRemoved)
	default: // its jobs have run without a definition, so the options are new in the code
		row.Settings = redefined(row.Settings, occurrence.Definition{}, d)
	}
	row.RateAt = row.Bucket().Fit(now)
	row.Defined = schema.EncodeDefinition(d)
	return row
}

// withDefaultLimits spells out the defaults, because writing one into the code is no change of its value.
func withDefaultLimits(d occurrence.Definition) occurrence.Definition {
	d.AttemptLimit = cmp.Or(d.AttemptLimit, occurrence.DefaultAttemptLimit)
	d.LiveLeases = cmp.Or(d.LiveLeases, occurrence.DefaultConcurrency)
	return d
}

// completed returns the settings of a trigger with the values of a definition for those that were not configured.
func completed(settings occurrence.Settings, d occurrence.Definition, hasNoRateLimit bool) occurrence.Settings {
	settings.AttemptLimit = cmp.Or(settings.AttemptLimit, d.AttemptLimit)
	settings.LiveLeases = cmp.Or(settings.LiveLeases, d.LiveLeases, occurrence.DefaultConcurrency)
	if !hasNoRateLimit {
		settings.RateLimit = cmp.Or(settings.RateLimit, d.RateLimit)
	}
	return settings
}
