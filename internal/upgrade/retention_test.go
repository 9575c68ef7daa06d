//go:build unix && releases

package upgrade

import (
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/testing/release/peer"
	"github.com/countersign/countersign/retention"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// pruneBesideTheRelease shares a cursor with the release, which must move neither the schedule nor the cursor of a policy with JobIDs.
func (p pair) pruneBesideTheRelease() {
	db := p.db.(retention.Store)
	scheduled := peer.Century
	scheduled.OnlyDue = port.FlagIf(true)
	for step := (retention.Pruned{}); !step.Ends; {
		var err error
		step, err = db.Prune(p.Context(), scheduled)
		require.NoError(p, err)
	}
	withIDs := peer.Century
	withIDs.JobIDs = withIDs.Jobs
	passWithIDs := func() int64 {
		pruned, err := retention.PruneAll(p.Context(), db, withIDs, nil)
		require.NoError(p, err)
		return pruned.Pass
	}
	assert.EqualValues(p, 1, passWithIDs())

	var passes []string
	for _, by := range []peer.Peer{p.newer, p.older, p.newer, p.older} {
		passes = append(passes, p.do(by, peer.PruneAll)...)
	}
	assert.Equal(p, []string{"1", "2", "3", "4"}, passes)

	assert.EqualValues(p, 2, passWithIDs())
	step, err := db.Prune(p.Context(), scheduled)
	require.NoError(p, err)
	assert.False(p, step.Begins)
}
