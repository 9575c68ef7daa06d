package jobqueue

import (
	"cmp"
	"encoding/json"
	"math"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine/internal/schema"
)

// CountAgain is more leases than a trigger can have, so that the next claim counts them. It also shows that no job was claimed
// since the trigger was configured.
const CountAgain = math.MaxInt32 / 2

// RateLimitRemoved is in the column defined if ConfigureTrigger has removed the rate limit before the first definition.
// The other columns can't tell that from a limit which was never set. It is no definition.
const RateLimitRemoved = `{"NoRateLimit":true}`

// HasDefinition reports whether a definition was ever applied to the row of a trigger.
func HasDefinition(row schema.QueueTriggerRow) bool {
	defined := row.ProgramDefined()
	return defined != "" && defined != RateLimitRemoved
}

// LacksDefinition reports whether a claim brings another definition of a trigger than its row has, or must apply it again.
func LacksDefinition(row schema.QueueTriggerRow, req occurrence.ClaimOccurrences) bool {
	d, ok := req.Definitions[row.Trigger]
	return ok && !HasApplied(row, schema.EncodeDefinition(d))
}

// HasApplied reports whether the settings of a row follow from an encoded definition.
func HasApplied(row schema.QueueTriggerRow, definition string) bool {
	return row.ProgramDefined() == definition && !WasRedefinedByOlder(row)
}

// WithDefinition returns the row of a trigger after a claim has applied its definition. What an operator has overridden stays: during
// a rolling deployment, the old and the new definition are applied by turns.
func WithDefinition(stored schema.QueueTriggerRow, queue countersign.Scope, d occurrence.Definition, now time.Time) schema.QueueTriggerRow {
	row := withDefinition(stored, d, IsTenant(queue))
	row.RateAt = row.Bucket().Fit(now)
	return row
}

// WithoutFormerDefault returns the row as it is after a claim by the same code, if its definition has
// [schema.FormerDefaultConcurrency] only as the default. It returns any other row unchanged.
func WithoutFormerDefault(row schema.QueueTriggerRow) schema.QueueTriggerRow {
	var stored struct{ LiveLeases *int }
	if !HasDefinition(row) || json.Unmarshal([]byte(row.Defined), &stored) != nil || stored.LiveLeases != nil {
		return row
	}
	d := row.Definition()
	d.LiveLeases = 0
	return withDefinition(row, d, row.Configured != "")
}

func withDefinition(stored schema.QueueTriggerRow, d occurrence.Definition, isTenant bool) schema.QueueTriggerRow {
	before := stored.WithoutOverrides()
	row := before
	row.Defined = schema.EncodeDefinition(d)
	switch {
	case isTenant:
		row = WithTenantSettings(row, TenantSettingsOf(before))
	case HasDefinition(before):
		row.Settings = redefined(row.Settings, before.Definition(), d)
	case row.Leases == CountAgain: // the queue was configured before it met the code
		row.Settings = completed(row.Settings, d, before.Defined == RateLimitRemoved)
	default: // its jobs have run without a definition, so the options are new in the code
		row.Settings = redefined(row.Settings, occurrence.Definition{}, d)
	}
	return row.WithOverrides(stored.Overrides(), stored.Settings)
}

// completed returns the settings of a trigger with the values of a definition for those that were not configured.
func completed(settings occurrence.Settings, d occurrence.Definition, hasNoRateLimit bool) occurrence.Settings {
	settings.AttemptLimit = cmp.Or(settings.AttemptLimit, d.AttemptLimit)
	settings.LiveLeases = cmp.Or(settings.LiveLeases, d.LiveLeases, occurrence.Unlimited)
	if !hasNoRateLimit {
		settings.RateLimit = cmp.Or(settings.RateLimit, d.RateLimit)
	}
	return settings
}

// redefined returns the settings of a trigger after its definition has changed. Only what has changed in the code is applied.
func redefined(settings occurrence.Settings, before, after occurrence.Definition) occurrence.Settings {
	// The default limit is stored as 0, which leaves jobs with an order key without one. Spelling it out in the code, or
	// no longer doing so, ends no configured value.
	isChanged := withDefaultAttempts(after).AttemptLimit != withDefaultAttempts(before).AttemptLimit
	if isChanged || settings.AttemptLimit == before.AttemptLimit {
		settings.AttemptLimit = after.AttemptLimit
	}
	settings.LiveLeases = redefinedConcurrency(settings.LiveLeases, before.LiveLeases, after.LiveLeases)
	if after.RateLimit != before.RateLimit {
		settings.RateLimit = after.RateLimit
	}
	return settings
}

// redefinedConcurrency is [redefined] for the concurrency. A step between the default and the former default ends no
// configured value, because an upgrade takes that step for code that has not changed, and its owner may take it back.
func redefinedConcurrency(stored, before, after int) int {
	isDefault := func(limit int) bool { return limit == 0 || limit == schema.FormerDefaultConcurrency }
	from, to := cmp.Or(before, occurrence.Unlimited), cmp.Or(after, occurrence.Unlimited)
	isConfigured := stored != 0 && stored != from
	if isConfigured && (from == to || isDefault(before) && isDefault(after)) {
		return stored
	}
	return to
}

// withDefaultAttempts spells out the default, because writing it into the code is no change of its value.
func withDefaultAttempts(d occurrence.Definition) occurrence.Definition {
	d.AttemptLimit = cmp.Or(d.AttemptLimit, occurrence.DefaultAttemptLimit)
	return d
}

// WithSettingsOfCode returns a row that has no overrides as it would be if no value had ever been configured.
func WithSettingsOfCode(row schema.QueueTriggerRow) schema.QueueTriggerRow {
	var code occurrence.Definition
	if HasDefinition(row) {
		code = row.Definition()
		code.LiveLeases = cmp.Or(code.LiveLeases, occurrence.Unlimited)
	} else {
		row.Defined = ""
	}
	row.AttemptLimit = code.AttemptLimit
	row.LiveLeases = code.LiveLeases
	row.RateLimit = code.RateLimit
	row.Configured = ""
	return row
}
