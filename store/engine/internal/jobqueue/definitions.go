package jobqueue

import (
	"cmp"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine/internal/schema"
)

// LacksDefinition reports whether a claim brings another definition of a trigger than its row has, or must apply it again.
func LacksDefinition(row schema.QueueTriggerRow, req occurrence.ClaimOccurrences) bool {
	d, ok := req.Definitions[row.Trigger]
	return ok && (row.ProgramDefined() != schema.EncodeDefinition(d) || WasRedefinedByOlder(row))
}

// WithDefinition returns the row of a trigger after a claim has applied its definition. What an operator has overridden stays: during
// a rolling deployment, the old and the new definition are applied by turns.
func WithDefinition(stored schema.QueueTriggerRow, queue countersign.Scope, d occurrence.Definition, now time.Time) schema.QueueTriggerRow {
	before := stored.WithoutOverrides()
	row := before
	row.Defined = schema.EncodeDefinition(d)
	switch {
	case IsTenant(queue):
		row = WithTenantSettings(row, TenantSettingsOf(before))
	case HasDefinition(before):
		row.Settings = redefined(row.Settings, WithDefaultLimits(before.Definition()), WithDefaultLimits(d))
	case row.Leases == CountAgain: // the queue was configured before it met the code
		row.Settings = completed(row.Settings, d, before.Defined == RateLimitRemoved)
	default: // its jobs have run without a definition, so the options are new in the code
		row.Settings = redefined(row.Settings, occurrence.Definition{}, d)
	}
	row = row.WithOverrides(stored.Overrides(), stored.Settings)
	row.RateAt = row.Bucket().Fit(now)
	return row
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

// redefined returns the settings of a trigger after its definition has changed. Only what has changed in the code is applied.
func redefined(settings occurrence.Settings, before, after occurrence.Definition) occurrence.Settings {
	if after.AttemptLimit != before.AttemptLimit {
		settings.AttemptLimit = after.AttemptLimit
	}
	if after.LiveLeases != before.LiveLeases {
		settings.LiveLeases = after.LiveLeases
	}
	if after.RateLimit != before.RateLimit {
		settings.RateLimit = after.RateLimit
	}
	settings.LiveLeases = cmp.Or(settings.LiveLeases, occurrence.DefaultConcurrency)
	return settings
}
