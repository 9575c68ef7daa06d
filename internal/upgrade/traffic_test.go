//go:build unix && releases

package upgrade

import (
	"strings"
	"testing"

	"github.com/countersign/countersign/internal/testing/harness/processes"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/internal/testing/release/peer"
	"github.com/stretchr/testify/require"
)

// The release creates a database and keeps it busy while this version migrates it. This version may have no new step, so
// its code then also runs the invented step of the next version.
func TestUpgradeUnderTrafficOfTheRelease(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	released := releasedProgram(t)
	next := nextProgram(t)
	processes.AtEachPlace(t, func(t *testing.T, at processes.Place) {
		older, err := released.Start(t, peerDatabase(at), "old")
		require.NoError(t, err)
		defer older.Kill()
		p := pair{T: t}
		p.do(older, peer.Prepare)
		p.do(older, peer.StartTraffic)
		p.do(older, peer.AwaitTraffic)

		db, err := at.Open(t.Context())
		require.NoError(t, err)
		defer func() { require.NoError(t, db.Close()) }()
		p.do(older, peer.AwaitTraffic)

		migrateToNext(t, next, at)
		p.do(older, peer.AwaitTraffic)

		ids := map[string][]string{}
		for _, event := range p.do(older, peer.StopTraffic) {
			what, id, _ := strings.Cut(event, " ")
			ids[what] = append(ids[what], id)
		}
		require.NotEmpty(t, ids["committed"])
		newer := peer.Worker{DB: db, Name: "new"}
		requireSameIDs(t, ids["committed"], append(ids["worked"], p.do(newer, peer.Work)...))
		requireSameIDs(t, ids["committed"], append(ids["published"], p.do(newer, peer.Publish)...))

		_, err = released.Start(t, peerDatabase(at), "restarted")
		require.NoError(t, err, "a rollback must be possible")
	})
}
