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

// A definition is the options that a program's code gives a job kind. Each claim brings its worker's definitions. The
// kind's row stores the last definition that was applied, and the settings in effect, which ConfigureTrigger and
// operators can change too. A claim applies a definition only if it differs from the stored one, and then changes only
// the settings that the code has changed. For the settings in a tenant's own queue, see [TenantSettings].

// CountAgain is a special value for the lease count in a job kind's row, which makes the next claim recount the kind's
// leases. It is higher than any real count. It also shows that no job was claimed since the kind was configured.
const CountAgain = math.MaxInt32 / 2

// RateLimitRemoved marks a job kind whose rate limit was removed at run time, before any worker had stored the options
// from its code. Without the marker, a removed limit would look like one that was never set. ConfigureTrigger stores it
// in the column "defined", where it does not count as stored options.
const RateLimitRemoved = `{"NoRateLimit":true}`

// HasDefinition reports whether a definition (the options that a program's code gives a job kind) was ever applied to
// the kind's row.
func HasDefinition(row schema.QueueTriggerRow) bool {
	defined := row.ProgramDefined()
	return defined != "" && defined != RateLimitRemoved
}

// LacksDefinition reports whether a claim must apply its worker's definition of a job kind (the options in its code) to
// the kind's row. That is so if the row has another definition, or if an older release has applied this one.
func LacksDefinition(row schema.QueueTriggerRow, req occurrence.ClaimOccurrences) bool {
	d, ok := req.Definitions[row.Trigger]
	return ok && !HasApplied(row, schema.EncodeDefinition(d))
}

// HasApplied reports whether a job kind's row is up to date with definition, the encoded options from a program's code.
func HasApplied(row schema.QueueTriggerRow, definition string) bool {
	return row.ProgramDefined() == definition && !WasRedefinedByOlder(row)
}

// WithDefinition applies d, the options from a program's code, to a job kind's row, and returns the new row. It keeps
// the limits that an operator has overridden. Otherwise a rolling deployment would undo them, because old and new
// workers keep applying their options in turn.
func WithDefinition(stored schema.QueueTriggerRow, queue countersign.Scope, d occurrence.Definition, now time.Time) schema.QueueTriggerRow {
	row := withDefinition(stored, d, IsTenant(queue))
	row.RateAt = row.Bucket().Fit(now)
	return row
}

// WithoutFormerDefault returns a job kind's row without the concurrency limit that older storage formats set by default
// ([schema.FormerDefaultConcurrency]). The next claim would remove that limit too. If the program's code has asked for
// a limit, or the row has no stored options, the row is returned unchanged.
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
	// The job kind was configured at run time before any worker stored the options from its code. Keep those settings,
	// and take only the missing ones from d.
	case row.Leases == CountAgain:
		row.Settings = completed(row.Settings, d, before.Defined == RateLimitRemoved)
	default:
		// The kind's jobs have run without stored options. So treat every option in d as a change in the code, which
		// replaces the current setting.
		row.Settings = redefined(row.Settings, occurrence.Definition{}, d)
	}
	return row.WithOverrides(stored.Overrides(), stored.Settings)
}

// completed fills those settings of a job kind that were not configured at run time with the values of d, the options
// from the program's code.
func completed(settings occurrence.Settings, d occurrence.Definition, hasNoRateLimit bool) occurrence.Settings {
	settings.AttemptLimit = cmp.Or(settings.AttemptLimit, d.AttemptLimit)
	settings.LiveLeases = cmp.Or(settings.LiveLeases, d.LiveLeases, occurrence.Unlimited)
	if !hasNoRateLimit {
		settings.RateLimit = cmp.Or(settings.RateLimit, d.RateLimit)
	}
	return settings
}

// redefined returns a job kind's settings after the options in the program's code have changed from before to after. It
// applies only the options that have changed, so other values that were configured at run time stay.
func redefined(settings occurrence.Settings, before, after occurrence.Definition) occurrence.Settings {
	// Keep an attempt limit that was configured at run time, unless the limit in the code has really changed. A change
	// between 0 and the explicit default does not count. Without a configured limit, store the code's value as it is,
	// because 0 gives jobs with an order key unlimited attempts.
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

// redefinedConcurrency returns a job kind's new concurrency limit, after the limit in the program's code has changed
// from before to after. stored is the current limit.
//
// A limit that was configured at run time is kept if the code has only changed between two defaults: no limit, and the
// default of older releases. Upgrading the library, or rolling it back, causes that change by itself.
func redefinedConcurrency(stored, before, after int) int {
	isDefault := func(limit int) bool { return limit == 0 || limit == schema.FormerDefaultConcurrency }
	from, to := cmp.Or(before, occurrence.Unlimited), cmp.Or(after, occurrence.Unlimited)
	isConfigured := stored != 0 && stored != from
	if isConfigured && (from == to || isDefault(before) && isDefault(after)) {
		return stored
	}
	return to
}

// withDefaultAttempts replaces an attempt limit of 0 with the default, so that spelling out the default in the code
// does not count as a change.
func withDefaultAttempts(d occurrence.Definition) occurrence.Definition {
	d.AttemptLimit = cmp.Or(d.AttemptLimit, occurrence.DefaultAttemptLimit)
	return d
}

// WithSettingsOfCode resets a job kind's settings to the stored options from the program's code, as if no value had
// ever been configured at run time. The row must have no limits that an operator has overridden.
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
