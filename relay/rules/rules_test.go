package rules_test

import (
	"testing"

	"github.com/countersign/countersign/relay/rules"
	"github.com/stretchr/testify/assert"
)

// Receivers recognise duplicates by these ids, so no release may change them.
func TestPublicationIDsNeverChange(t *testing.T) {
	for effect, want := range map[string]string{
		"a": "2c4a2f80-7d77-813a-a684-37ec95982b90",
		"c": "5a89934c-9e73-89c8-b1ec-6389d22e8871",
		"f": "d60992ef-f2ec-8682-8569-89e6a8f17b7e",
	} {
		assert.Equal(t, want, rules.PublicationID("s", "o", effect))
	}
}
