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

// CountAgain is stored in place of a job kind's lease count to make the next claim count the kind's leases. It is
// higher than any real count. A row that still has this value has had no job claimed since the kind was configured.
const CountAgain = math.MaxInt32 / 2

// RateLimitRemoved records that ConfigureTrigger has removed a job kind's rate limit before any worker registered the
// kind's options. Without this marker, the limit would look as if it had never been set, and the first worker would
// apply the rate limit from its code. The marker is stored in the column "defined", in place of the options.
const RateLimitRemoved = `{"NoRateLimit":true}`

// HasDefinition reports whether a definition (the options that a program's code gives a job kind) was ever applied to
// the kind's row.
func HasDefinition(row schema.QueueTriggerRow) bool {
	defined := row.ProgramDefined()
	return defined != "" && defined != RateLimitRemoved
}

// LacksDefinition reports whether a job kind's row needs updating with the options that the claiming worker's code
// gives the kind. It is true if the row stores other options, or if an older release of the library stored these.
func LacksDefinition(row schema.QueueTriggerRow, req occurrence.ClaimOccurrences) bool {
	d, ok := req.Definitions[row.Trigger]
	return ok && !HasApplied(row, schema.EncodeDefinition(d))
}

// HasApplied reports whether a job kind's row is up to date with definition, the encoded options from a program's code.
func HasApplied(row schema.QueueTriggerRow, definition string) bool {
	return row.ProgramDefined() == definition && !WasRedefinedByOlder(row)
}

// WithDefinition returns a job kind's row, updated with the options d that a program's code gives the kind. Limits that
// an operator has overridden stay as they are. Otherwise a rolling deployment would undo the overrides, because old and
// new workers keep applying their own options in turn.
func WithDefinition(stored schema.QueueTriggerRow, queue countersign.Scope, d occurrence.Definition, now time.Time) schema.QueueTriggerRow {
	row := withDefinition(stored, d, IsTenant(queue))
	row.RateAt = row.Bucket().Fit(now)
	return row
}

// WithoutFormerDefault removes an obsolete default concurrency limit ([schema.FormerDefaultConcurrency]) from a job
// kind's row, as the next claim would. Older storage formats set that limit. The row is returned unchanged if the
// program's code has asked for a limit, or if no worker has stored its options in the row.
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
		// This job kind is already in use, but no worker has stored its options (such as the attempt limit) in the row
		// yet. Each option that is set in d overwrites the row's current value.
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
	// Take the attempt limit from the program's code, unless a limit was configured at run time and the code's limit
	// has not changed. Writing out the default instead of 0 is no change. Store 0 as 0, not as the default, because 0
	// gives jobs with an order key unlimited attempts.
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

// redefinedConcurrency returns a job kind's concurrency limit after a deployment. before and after are the limits in
// the old and the new code, and stored is the limit in effect.
//
// The result is after, with one exception: a limit that was configured at run time stays if the code's limit has not
// changed. A switch between no limit and the default of older releases counts as no change, because merely upgrading or
// downgrading the library causes it.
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

// WithSettingsOfCode returns a job kind's row with all run-time configuration undone. The attempt, concurrency and rate
// limits go back to the values from the program's code, which the row also stores. The row must have no operator
// overrides.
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
