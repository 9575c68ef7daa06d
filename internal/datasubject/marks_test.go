package datasubject

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

// The clients for Python and TypeScript test the same asker.
func TestMarkedHashesNeverChange(t *testing.T) {
	ada := Label{}.Named("ada")
	assert.Equal(t, "000000000000ebe1e8aab7c4091bf400", ada.ForJob("7", "").Subject)
	assert.Equal(t, "ffffffffffffebe1e8aab7c4091bf400", ada.AsOwed().AsOwed().Subject)
	assert.Equal(t, ada.AsAsker(), ada.AsAsker().AsOwed())
	assert.Equal(t, ada.ForJob("digest/ada", ""), ada.AsOwed().ForJob("digest/ada", ""))
}
