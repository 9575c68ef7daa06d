package engine_test

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/require"
)

// Release 1c69713 leaves marks and leases with the kind of an effect that has its receipt.
func TestRelayFindsMisroutedOwners(t *testing.T) {
	for _, table := range []string{"relay_marks", "relay_leases"} {
		t.Run(table, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				db := memory.New()
				defer db.Close()
				commit := func(owner, kind string) {
					payload := durable.Payload{SchemaVersion: 1, CodecVersion: 1}
					_, err := db.CommitOwner(t.Context(), durable.Commit{
						Owner: owner, Create: true, Inbox: durable.Inbox{ID: "m"}, State: durable.Append(payload),
						Effects: []durable.Intent{{ID: "e", Kind: kind, Payload: payload}},
					})
					require.NoError(t, err)
				}
				claimMail := func(wait time.Duration) []relay.Claimed {
					claimed, err := db.ClaimEffects(t.Context(), relay.ClaimEffects{Relay: "r", Kinds: []string{"mail"}, Wait: wait})
					require.NoError(t, err)
					return claimed
				}
				for n := range 600 { // more than two pages come first
					commit(fmt.Sprint(n), "fax")
				}
				require.Empty(t, claimMail(10*time.Second)) // a whole sweep

				commit("stuck", "mail")
				if table == "relay_leases" {
					require.Len(t, claimMail(0), 1)
				}
				damage(t, db, table, map[string]any{"kind": "mail"}, map[string]any{"kind": "letter"})
				time.Sleep(time.Minute)
				require.Len(t, claimMail(10*time.Second), 1)
			})
		})
	}
}
