package engine_test

import (
	"bytes"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/require"
)

func TestCopyMadeBeforeTheFirstClaimHasTheSameGlobalIDs(t *testing.T) {
	claim := func(db *memory.Store) []occurrence.Claimed {
		claimed, err := db.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{Scope: countersign.DefaultScope(), Worker: "w"})
		require.NoError(t, err)
		return claimed
	}
	original := memory.New()
	require.NoError(t, occurrence.RecordFollowUp(t.Context(), original, "send", "1", nil))
	var export bytes.Buffer
	require.NoError(t, storeadmin.Export(t.Context(), original.Store, &export))
	restored := memory.New()
	require.Empty(t, claim(restored))
	require.NoError(t, storeadmin.Import(t.Context(), restored.Store, &export))
	require.Equal(t, claim(original)[0].GlobalID, claim(restored)[0].GlobalID)
}
