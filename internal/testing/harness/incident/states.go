package incident

import (
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store"
	"github.com/stretchr/testify/require"
)

// States returns the values of [ops.Filter].State for a kind of subjects, with the empty one.
func States(t *testing.T, db store.Backend, kind string) (states []string) {
	t.Helper()
	counts, err := ops.Count(t.Context(), db, ops.Filter{Kind: kind})
	require.NoError(t, err)
	for _, c := range counts {
		states = append(states, c.State)
	}
	if kind == countersign.JobSubject {
		states = append(states, "completed", "cancelled", "failed") // they are not counted
	}
	return states
}
