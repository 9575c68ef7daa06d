package schema

import (
	"time"

	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
)

// In older releases, a claim that names no trigger takes the jobs of all triggers, as ack.Jobs does. Its handler would complete a flow
// halfway, or quarantine it. So the trigger of a flow is stored as paused by a reserved operator, unless a real one has paused it. Older
// releases obey that pause, and show its reason. This one ignores it.
const (
	guardOperator = "countersign.flow" // stored format
	guardReason   = "only for this release, which can't run flows. Newer workers run them, so don't resume it"
)

// LacksGuard reports whether an older release could claim flows of the trigger.
func (r QueueTriggerRow) LacksGuard() bool { return jobstep.IsFlow(r.Trigger) && r.Paused.At.IsZero() }

// Guarded returns the row as it must be stored.
func (r QueueTriggerRow) Guarded(now time.Time) QueueTriggerRow {
	if r.LacksGuard() {
		r.Paused = occurrence.Act{Operator: guardOperator, Reason: guardReason, At: now}
	}
	return r
}

// OwnSettings returns the settings that count for this release.
func (r QueueTriggerRow) OwnSettings() occurrence.Settings {
	if r.Paused.Operator == guardOperator && jobstep.IsFlow(r.Trigger) {
		r.Paused = occurrence.Act{}
	}
	return r.Settings
}
