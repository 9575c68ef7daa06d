package server

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/ops"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	pb "github.com/countersign/countersign/remote/internal/gen/countersignv1"
	"github.com/countersign/countersign/remote/internal/wire"
)

func TestRemoteWorkerIsListedWithWhatItClaims(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := newStore(t)
		server := serve(t, db)
		c := server.admin(overJSON)
		listed := func() ops.Process {
			pass(time.Second)
			list, err := ops.ReadProcesses(t.Context(), db)
			require.NoError(t, err)
			require.Len(t, list.Processes, 1)
			return list.Processes[0]
		}
		c.attend(home, "w")
		p := listed()
		assert.True(t, p.Remote)
		assert.Equal(t, "w", p.Name)
		assert.Equal(t, []ops.Duty{{Kind: ops.TriggerPlace, Scope: home, Partial: true}}, p.Duties)

		claim := func(triggers ...string) {
			_, err := c.ClaimOccurrences(t.Context(), &pb.ClaimOccurrencesRequest{Scope: wire.EncodeScope(home), Worker: "w", Triggers: triggers})
			require.NoError(t, err)
		}
		claim("mail")
		claim("bill")
		p = listed()
		assert.Equal(t, []ops.Duty{{Kind: ops.TriggerPlace, Scope: home, Names: []string{"bill", "mail"}}}, p.Duties)
		claim("mail")
		assert.Equal(t, p, listed(), "a claim that says nothing new writes nothing")
		claim()
		assert.True(t, listed().Duties[0].All)

		server.Close()
		assert.True(t, listed().Silent)
	})
}
