package schema_test

import (
	"encoding/json"
	"testing"
	"time"

	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/stretchr/testify/assert"
)

func TestDefinitionIsTheSameBesideAnOverride(t *testing.T) {
	rate := occurrence.RateLimit{Count: 5, Period: time.Minute}
	full := schema.EncodeDefinition(occurrence.Definition{LiveLeases: 20, RateLimit: rate, GivesUp: true})
	operators := occurrence.Settings{LiveLeases: 2, RateLimit: rate}
	both := schema.Overrides{LiveLeases: true, RateLimit: true}
	for _, defined := range []string{"", "{}", `{"NoRateLimit":true}`, full} {
		row := schema.QueueTriggerRow{Defined: defined}
		overridden := row.WithOverrides(both, operators)
		assert.True(t, json.Valid([]byte(overridden.Defined)))
		assert.Equal(t, row.Definition(), overridden.Definition())
		assert.Equal(t, operators, overridden.Settings)
		assert.Equal(t, both, overridden.Overrides())
		assert.Equal(t, row, overridden.WithoutOverrides())
	}
}

// Claims compare definitions as text, so two releases with different texts would overwrite each other's.
func TestUnusedOptionsAreNotStored(t *testing.T) {
	assert.Equal(t, `{"LiveLeases":0}`, schema.EncodeDefinition(occurrence.Definition{}), "tag each new field with omitzero")
}
