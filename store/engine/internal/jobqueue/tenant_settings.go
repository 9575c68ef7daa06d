package jobqueue

import (
	"cmp"
	"encoding/json"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine/internal/schema"
)

// TenantSettings are the values that ConfigureTrigger has set in a tenant's queue. A definition is only the default for all tenants, so
// they hold until they are reset. A field is zero if its value follows the code.
//
// The values in effect are in the usual columns, where claims obey them. The column configured says which are the
// tenant's, because one can equal the code's. It also has the values, and the definition beside which they were
// written.
//
// In a row that an older release has written last, that column can be out of date:
//
//   - A value that differs from the stored definition is the tenant's, whatever the column says. Only ConfigureTrigger can have set it.
//   - If the value has become that of the definition, and the definition has changed too, an older worker has replaced it. The next
//     current claim restores it.
//   - If only the value has changed, an older process has set it to that of the code, as its reset does.
type TenantSettings struct {
	AttemptLimit int                   `json:",omitzero"`
	LiveLeases   int                   `json:",omitzero"`
	RateLimit    *occurrence.RateLimit `json:",omitzero"` // the zero limit if the tenant has none
}

// configuredColumn is the JSON in the column configured.
type configuredColumn struct {
	TenantSettings
	Defined string `json:",omitzero"`
}

func decodeConfigured(row schema.QueueTriggerRow) (c configuredColumn) {
	if row.Configured != "" {
		_ = json.Unmarshal([]byte(row.Configured), &c) // verify reports a damaged one, and the next claim replaces it
	}
	return c
}

// IsTenant reports whether a queue is that of one tenant. In any other queue, a change of the code is meant for that very queue.
func IsTenant(queue countersign.Scope) bool {
	return queue.Namespace != "" && queue != countersign.DefaultScope()
}

// WasRedefinedByOlder reports whether an older release has applied a definition to a row with settings of a tenant.
func WasRedefinedByOlder(row schema.QueueTriggerRow) bool {
	return row.Configured != "" && decodeConfigured(row).Defined != row.ProgramDefined()
}

// TenantSettingsOf returns the tenant's values in a row that has no overrides.
func TenantSettingsOf(row schema.QueueTriggerRow) TenantSettings {
	if !HasDefinition(row) {
		own := TenantSettings{AttemptLimit: row.AttemptLimit, LiveLeases: row.LiveLeases}
		if row.RateLimit != (occurrence.RateLimit{}) || row.Defined == RateLimitRemoved {
			own.RateLimit = &row.RateLimit
		}
		return own
	}
	code := withDefaultAttempts(row.Definition())
	noted := decodeConfigured(row)
	own := noted.TenantSettings
	if noted.Defined == row.Defined {
		own = own.onlyIn(row.Settings)
	}
	if attempts := cmp.Or(row.AttemptLimit, occurrence.DefaultAttemptLimit); attempts != code.AttemptLimit {
		own.AttemptLimit = attempts
	}
	if row.LiveLeases != cmp.Or(code.LiveLeases, occurrence.Unlimited) {
		own.LiveLeases = row.LiveLeases
	}
	if row.RateLimit != code.RateLimit {
		own.RateLimit = &row.RateLimit
	}
	return own
}

// onlyIn leaves out the values that are not those of some settings.
func (own TenantSettings) onlyIn(s occurrence.Settings) TenantSettings {
	if own.AttemptLimit != s.AttemptLimit {
		own.AttemptLimit = 0
	}
	if own.LiveLeases != s.LiveLeases {
		own.LiveLeases = 0
	}
	if own.RateLimit != nil && *own.RateLimit != s.RateLimit {
		own.RateLimit = nil
	}
	return own
}

// WithTenantSettings returns a row that has no overrides with the tenant's values, and with those of its definition for the rest.
func WithTenantSettings(row schema.QueueTriggerRow, own TenantSettings) schema.QueueTriggerRow {
	row = WithSettingsOfCode(row)
	if own == (TenantSettings{}) {
		return row
	}
	row.AttemptLimit = cmp.Or(own.AttemptLimit, row.AttemptLimit)
	row.LiveLeases = cmp.Or(own.LiveLeases, row.LiveLeases)
	if own.RateLimit != nil {
		row.RateLimit = *own.RateLimit
	}
	if own.RateLimit != nil && own.RateLimit.Count == 0 && !HasDefinition(row) {
		row.Defined = RateLimitRemoved
	}
	text, _ := json.Marshal(configuredColumn{own, row.Defined}) // numbers and JSON can always be encoded
	row.Configured = string(text)
	return row
}
