package jobqueue

import (
	"cmp"
	"math"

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
