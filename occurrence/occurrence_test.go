package occurrence_test

import (
	"encoding/json"
	"os"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// Clients in other languages can compute the ids, so they never change.
func TestIDsAreGolden(t *testing.T) {
	data, err := os.ReadFile("../conformance/golden/occurrence_ids.json")
	require.NoError(t, err)
	var golden struct {
		Occurrences []struct {
			EventStore    string `json:"event_store"`
			Namespace     string
			Application   bool
			Trigger       string
			IdempotencyID string `json:"idempotency_id"`
			ID            string
		}
	}
	require.NoError(t, json.Unmarshal(data, &golden))
	known := map[string]bool{}
	for _, o := range golden.Occurrences {
		scope := countersign.Scope{EventStore: o.EventStore, Namespace: o.Namespace, Application: o.Application}
		assert.Equal(t, o.ID, occurrence.ID(scope, o.Trigger, o.IdempotencyID))
		assert.False(t, known[o.ID], "%+v has the id of another one", o)
		known[o.ID] = true
	}
	assert.Len(t, known, 9)
}
