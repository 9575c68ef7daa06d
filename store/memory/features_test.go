package memory_test

import (
	"strings"
	"testing"

	"github.com/countersign/countersign/internal/testing/backendtest"
	"github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/storetest"
	"github.com/stretchr/testify/assert"
)

// The suite skips the cases of a feature that a harness does not declare, and still passes.
func TestBuiltInBackendsDeclareEachFeature(t *testing.T) {
	assumed := []rules.Feature{rules.NamedLimits, rules.GivingUp, rules.OrderKeys, rules.UniqueKeys}
	var needed []rules.Feature
	for _, c := range storetest.Cases() {
		for _, need := range c.Needs {
			if feature, isFeature := strings.CutSuffix(string(need), " of the queue"); isFeature {
				needed = append(needed, rules.Feature(feature))
			}
		}
	}
	assert.NotEmpty(t, needed)
	assert.Subset(t, append(assumed, backendtest.Features...), needed, "add the feature to backendtest.Features")
}
