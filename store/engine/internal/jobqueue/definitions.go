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
// the settings that the code has changed. For the queues of tenants, see [TenantSettings].

// CountAgain is stored as a kind's upper bound of leases to make the next claim count them. It is more than a kind can
// have. It also shows that no job was claimed since the kind was configured.
const CountAgain = math.MaxInt32 / 2

// RateLimitRemoved is stored in the column "defined" if ConfigureTrigger has removed a kind's rate limit before its
// first definition. The other columns can't tell that from a limit that was never set. It does not count as a
// definition.
const RateLimitRemoved = `{"NoRateLimit":true}`

// HasDefinition reports whether a definition was ever applied to a kind's row.
func HasDefinition(row schema.QueueTriggerRow) bool {
	defined := row.ProgramDefined()
	return defined != "" && defined != RateLimitRemoved
}

// LacksDefinition reports whether a claim must apply its definition of a kind to the kind's row: the row has another
// definition, or an older release has applied this one.
func LacksDefinition(row schema.QueueTriggerRow, req occurrence.ClaimOccurrences) bool {
	d, ok := req.Definitions[row.Trigger]
	return ok && !HasApplied(row, schema.EncodeDefinition(d))
}

// HasApplied reports whether a kind's row is up to date with an encoded definition.
func HasApplied(row schema.QueueTriggerRow, definition string) bool {
	return row.ProgramDefined() == definition && !WasRedefinedByOlder(row)
}

// WithDefinition returns a kind's row with the definition d applied. An operator's overrides stay, because during a
// rolling deployment the old and the new definition are applied alternately.
func WithDefinition(stored schema.QueueTriggerRow, queue countersign.Scope, d occurrence.Definition, now time.Time) schema.QueueTriggerRow {
	row := withDefinition(stored, d, IsTenant(queue))
	row.RateAt = row.Bucket().Fit(now)
	return row
}

// WithoutFormerDefault removes [schema.FormerDefaultConcurrency] from a kind's row whose definition has that limit only
// as a default, as the next claim by the same code would. It returns any other row unchanged.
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
	case row.Leases == CountAgain: // the kind was configured before its first definition arrived
		row.Settings = completed(row.Settings, d, before.Defined == RateLimitRemoved)
	default: // its jobs have run without a definition, so the options are new in the code
		row.Settings = redefined(row.Settings, occurrence.Definition{}, d)
	}
	return row.WithOverrides(stored.Overrides(), stored.Settings)
}

// completed fills the settings that were not configured with the values of the definition d.
func completed(settings occurrence.Settings, d occurrence.Definition, hasNoRateLimit bool) occurrence.Settings {
	settings.AttemptLimit = cmp.Or(settings.AttemptLimit, d.AttemptLimit)
	settings.LiveLeases = cmp.Or(settings.LiveLeases, d.LiveLeases, occurrence.Unlimited)
	if !hasNoRateLimit {
		settings.RateLimit = cmp.Or(settings.RateLimit, d.RateLimit)
	}
	return settings
}

// redefined returns a kind's settings after its definition has changed from before to after. It applies only the
// options that have changed, so other configured values stay.
func redefined(settings occurrence.Settings, before, after occurrence.Definition) occurrence.Settings {
	// The default attempt limit is stored as 0, which leaves jobs with an order key without a limit. Spelling the
	// default out in the code, or no longer doing so, does not replace a configured value.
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

// redefinedConcurrency returns a kind's concurrency limit after its definition has changed from before to after. A
// configured limit survives a change between the default and the former default, because an upgrade makes that change
// for unchanged code, and may be rolled back.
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

// WithSettingsOfCode resets a kind's settings to those of its definition, as if no value had ever been configured. The
// row must have no overrides.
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
