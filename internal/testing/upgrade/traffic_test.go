//go:build unix && releases

package upgrade

import (
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/countersign/countersign/internal/testing/harness/processes"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/internal/testing/release/peer"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func peerDatabase(at processes.Place) peer.Database {
	addresses := map[string]string{
		"postgres": os.Getenv("COUNTERSIGN_TEST_POSTGRES_DSN"), "mongo": os.Getenv("COUNTERSIGN_TEST_MONGO_URI"),
	}
	return peer.Database{Kind: at.Kind, Address: addresses[at.Kind], Name: at.Name}
}

func do(t *testing.T, by peer.Peer, verb peer.Verb, ids ...string) []string {
	t.Helper()
	done, err := by.Do(t.Context(), verb, ids...)
	require.NoError(t, err, verb)
	return done
}

// The newest release keeps a database busy, and is stopped. This version migrates the database, knows its records and
// finishes its work. The release then refuses to open it.
func TestUpgradeAfterTrafficOfTheRelease(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	released := releasedProgram(t)
	processes.AtEachPlace(t, func(t *testing.T, at processes.Place) {
		older, err := released.Start(t, peerDatabase(at), "old")
		require.NoError(t, err)
		defer older.Kill()
		do(t, older, peer.Prepare)
		do(t, older, peer.StartTraffic)
		do(t, older, peer.AwaitTraffic)
		ids := map[string][]string{}
		for _, event := range do(t, older, peer.StopTraffic) {
			what, id, _ := strings.Cut(event, " ")
			ids[what] = append(ids[what], id)
		}
		require.NotEmpty(t, ids["committed"])
		const last = "n0/last"
		for _, verb := range peer.Writes {
			require.Len(t, do(t, older, verb, last), 1, verb)
		}
		older.Kill()

		db, err := at.Open(t.Context())
		require.NoError(t, err)
		defer func() { require.NoError(t, db.Close()) }()
		newer := peer.Worker{DB: db, Name: "new"}
		for _, verb := range peer.Writes {
			assert.Empty(t, do(t, newer, verb, last), verb)
		}
		committed := slices.Concat(ids["committed"], []string{last})
		assert.ElementsMatch(t, committed, append(ids["published"], do(t, newer, peer.Publish)...))
		assert.ElementsMatch(t, append(committed, "after-"+last), append(ids["worked"], do(t, newer, peer.Work)...))
		assert.Empty(t, do(t, newer, peer.Verify))

		_, err = released.Start(t, peerDatabase(at), "restarted")
		require.ErrorContains(t, err, "schema")
	})
}
