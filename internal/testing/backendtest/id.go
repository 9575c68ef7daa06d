package backendtest

import (
	"testing"

	"github.com/countersign/countersign/relay"
	"github.com/stretchr/testify/require"
)

// MakeID lets a store without effects write its id. Otherwise its first job or effect does so in a commit of its own,
// which would meet a test's fault or count.
func MakeID(t testing.TB, s relay.Store) {
	t.Helper()
	claimed, err := s.ClaimEffects(t.Context(), relay.ClaimEffects{Relay: "first", Owners: 1})
	require.NoError(t, err)
	require.Empty(t, claimed)
}
