package rules

import (
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestConstraintMustFitTheRegisteredTypes(t *testing.T) {
	plan, err := DecideEventTypes(eventlog.Definitions{}, eventlog.RegisterEventTypes{Types: []eventlog.EventType{
		{ID: "named", Schema: []byte(`{"properties":{"name":{"type":"string"}},"additionalProperties":false}`)},
		{ID: "named", Generation: 2, Schema: []byte(`{"properties":{"mail":true},"additionalProperties":false}`)},
		{ID: "gone", Schema: []byte(`true`)},
	}})
	require.NoError(t, err)
	registered := plan.ApplyTo(eventlog.Definitions{})
	for _, c := range []struct{ covered, property, removedBy, refusal string }{
		{"named", "name", "gone", ""},
		{"named", "/mail/domain", "gone", ""},
		{"gone", "anything", "named", ""},
		{"naemd", "name", "gone", `"naemd", which is not registered`},
		{"named", "name", "gnoe", `"gnoe", which is not registered`},
		{"named", "Name", "gone", `the property "Name"`},
		{"named", "/name/first", "gone", `the property "/name/first"`},
	} {
		plan, err := DecideConstraints(registered, eventlog.RegisterConstraints{Constraints: []eventlog.Constraint{{
			Name: "unique", Kind: eventlog.UniqueValue, RemovedBy: []string{c.removedBy},
			Covers: []eventlog.Covered{{Type: c.covered, Properties: []string{c.property}}},
		}}})
		if c.refusal == "" {
			assert.NoError(t, err, "%+v", c)
		} else {
			assert.ErrorIs(t, err, countersign.ErrMalformed, "%+v", c)
			assert.ErrorContains(t, err, c.refusal)
		}
		assert.Equal(t, c.refusal == "", plan.Writes, "%+v", c)
	}
}
