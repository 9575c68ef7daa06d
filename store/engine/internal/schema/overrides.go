package schema

import (
	"cmp"
	"encoding/json"
	"strings"

	"github.com/countersign/countersign/occurrence"
)

// Overrides says which limits of a trigger an operator has set. They hold until an operator changes them, whatever the program
// says in definitions and in ConfigureTrigger. Otherwise a rolling deployment would undo them, because its claims apply the old and
// the new options by turns.
//
// The operator's values are in the usual columns, so claims obey them without knowing of overrides.
type Overrides struct{ LiveLeases, RateLimit bool }

// hiddenLimits are the program's values of the overridden limits. A field is nil if its limit is not overridden.
//
// They are the last member of the JSON in the column defined. In a stored row without that member, the operator's
// values stay until the program changes them.
type hiddenLimits struct {
	LiveLeases *int                  `json:",omitzero"`
	RateLimit  *occurrence.RateLimit `json:",omitzero"`
}

const (
	overrideKey = `"Override":`

	// noDefinition stands for an empty column beside an override, because {} is the zero definition.
	noDefinition = `{"NoDefinition":true}`
)

// Overrides returns which limits an operator has set.
func (r QueueTriggerRow) Overrides() Overrides {
	hidden := r.hiddenLimits()
	return Overrides{LiveLeases: hidden.LiveLeases != nil, RateLimit: hidden.RateLimit != nil}
}

func (r QueueTriggerRow) hiddenLimits() (hidden hiddenLimits) {
	if _, value, ok := strings.Cut(r.Defined, overrideKey); ok {
		_ = json.Unmarshal([]byte(strings.TrimSuffix(value, "}")), &hidden) // verify reports a damaged one
	}
	return hidden
}

// ProgramDefined returns the column defined as it would be without an override. It decodes nothing, because each claim asks for it.
func (r QueueTriggerRow) ProgramDefined() string {
	members, _, isOverridden := strings.Cut(r.Defined, overrideKey)
	if !isOverridden {
		return r.Defined
	}
	if defined := strings.TrimSuffix(members, ",") + "}"; defined != noDefinition {
		return defined
	}
	return ""
}

// WithoutOverrides returns the row as the program alone would have made it.
func (r QueueTriggerRow) WithoutOverrides() QueueTriggerRow {
	hidden := r.hiddenLimits()
	if hidden.LiveLeases != nil {
		r.LiveLeases = *hidden.LiveLeases
	}
	if hidden.RateLimit != nil {
		r.RateLimit = *hidden.RateLimit
	}
	r.Defined = r.ProgramDefined()
	return r
}

// WithOverrides returns the row with the operator's values for some limits. r must have no overrides.
func (r QueueTriggerRow) WithOverrides(limits Overrides, values occurrence.Settings) QueueTriggerRow {
	var hidden hiddenLimits
	if limits.LiveLeases {
		hidden.LiveLeases = new(r.LiveLeases)
		r.LiveLeases = values.LiveLeases
	}
	if limits.RateLimit {
		hidden.RateLimit = new(r.RateLimit)
		r.RateLimit = values.RateLimit
	}
	if hidden == (hiddenLimits{}) {
		return r
	}
	members := strings.TrimSuffix(cmp.Or(r.Defined, noDefinition), "}")
	if members != "{" {
		members += ","
	}
	value, _ := json.Marshal(hidden) // numbers can always be encoded
	r.Defined = members + overrideKey + string(value) + "}"
	return r
}
