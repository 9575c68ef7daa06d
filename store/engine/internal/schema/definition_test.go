package schema_test

import (
	"testing"

	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/stretchr/testify/assert"
)

// Claims compare definitions as text, so two releases with different texts would overwrite each other's.
func TestUnusedOptionsAreNotStored(t *testing.T) {
	assert.Equal(t, `{"LiveLeases":0}`, schema.EncodeDefinition(occurrence.Definition{}), "tag each new field with omitzero")
}
