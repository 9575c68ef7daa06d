package cost_test

import (
	"fmt"
	"testing"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/testing/cost"
	"github.com/countersign/countersign/relay"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A claim with a limit of bytes neither brings nor reads much more. Still each message comes once, in the order of its
// key.
func TestClaimOfEffectsKeepsToItsBytes(t *testing.T) {
	const kib, keys = 1 << 10, 3
	sizes := []int{100, 200 * kib, 200 * kib, 200 * kib, 700 * kib, 100, 100}
	onEachBackend(t, func(t *testing.T, db *meteredDB) {
		s := db.newProcess()
		for _, limit := range []int{1, 512 * kib, cost.MiB} {
			want := map[string][]int{}
			for _, size := range sizes {
				for key := range keys {
					kind := fmt.Sprint("kind-", key)
					want[kind] = append(want[kind], size)
					require.NoError(t, relay.Send(t.Context(), s, relay.Message{Kind: kind, Key: kind, Payload: make([]byte, size)}))
				}
			}
			got := map[string][]int{}
			claims := 0
			for left := keys * len(sizes); left > 0; claims++ {
				var claimed []relay.Claimed
				read := db.costOf(func() {
					var err error
					claimed, err = s.ClaimEffects(t.Context(), relay.ClaimEffects{Relay: "r", Owners: keys, Bytes: limit})
					require.NoError(t, err)
				})
				require.NotEmpty(t, claimed, "%d messages are left", left)
				messages, bytes := 0, 0
				for _, c := range claimed {
					settle := relay.SettleEffects{Lease: c.Lease}
					for _, p := range c.Publications {
						messages++
						bytes += len(p.Effect.Payload.Bytes)
						got[p.Effect.Kind] = append(got[p.Effect.Kind], len(p.Effect.Payload.Bytes))
						assert.Equal(t, 1, p.Attempt, "a message that was left out has lost an attempt")
						settle.Results = append(settle.Results, relay.Result{EffectID: p.Effect.ID, Outcome: durable.Applied})
					}
					require.NoError(t, errorOf(s.SettleEffects(t.Context(), settle)))
				}
				left -= messages
				assert.True(t, bytes <= limit || messages == 1, "%d messages with %d bytes for a limit of %d", messages, bytes, limit)
				if limit <= 512*kib {
					assert.Less(t, read.bytes, int64((512+700+10)*kib), "the claim reads more than its limit and one message")
				}
			}
			assert.Equal(t, want, got)
			if limit > 1 {
				assert.Less(t, claims, keys*len(sizes), "each claim has only one message")
			}
		}
	})
}
