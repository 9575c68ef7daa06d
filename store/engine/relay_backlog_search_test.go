package engine_test

import (
	"slices"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/memory"
)

func TestBacklogHidesANewKindOnlyFromAFewClaims(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		defer func() { require.NoError(t, db.Close()) }()
		for i := range 100 {
			require.NoError(t, relay.Send(t.Context(), db, relay.Message{Kind: "mail", Key: strconv.Itoa(i)}))
		}
		var kinds []string
		for i := range 6 {
			claimed, err := db.ClaimEffects(t.Context(), relay.ClaimEffects{Relay: "r", Owners: 2, KindLimits: map[string]int{"mail": 2}, Wait: time.Minute})
			require.NoError(t, err)
			require.Len(t, claimed, 2)
			for _, c := range claimed {
				kinds = append(kinds, c.Publications[0].Effect.Kind)
			}
			if i == 0 {
				require.NoError(t, relay.Send(t.Context(), db, relay.Message{Kind: "payout"}))
			}
		}
		assert.True(t, slices.Contains(kinds, "payout"), kinds)
	})
}
