package jobqueue

import (
	"math"

	"github.com/countersign/countersign/store/engine/internal/schema"
)

// CountAgain is more leases than a trigger can have, so that the next claim counts them. It also shows that no job was claimed
// since the trigger was configured.
const CountAgain = math.MaxInt32 / 2

// RateLimitRemoved is in the column defined if ConfigureTrigger has removed the rate limit before the first definition. The
// other columns can't tell that from a limit which was never set. Older releases read it as the zero definition.
const RateLimitRemoved = `{"NoRateLimit":true}`

// HasDefinition reports whether a definition was ever applied to the row of a trigger.
func HasDefinition(row schema.QueueTriggerRow) bool {
	defined := row.ProgramDefined()
	return defined != "" && defined != RateLimitRemoved
}
