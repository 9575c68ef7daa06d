package inspect

import (
	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
)

// TriggerSettings are the settings of a trigger in one queue.
type TriggerSettings struct {
	Scope   countersign.Scope
	Trigger string
	Stored  occurrence.Settings    // what was never set is zero
	Code    *occurrence.Definition // that a claim has applied last; nil if none has brought one

	// HasOnlyStored says that the store does not tell where its values come from. Stored then includes the defaults.
	HasOnlyStored bool

	// IsRateLimitRemoved says that the first definition will not bring its rate limit.
	IsRateLimitRemoved bool

	// An overridden limit was set by an operator. Program is Stored as it would be without that.
	IsConcurrencyOverridden, IsRateLimitOverridden bool
	Program                                        occurrence.Settings

	// These say that a value of Program was configured for a tenant, so that it does not follow the code even if it is the same.
	IsTenantsConcurrency, IsTenantsRateLimit bool
}
