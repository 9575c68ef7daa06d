//go:build unix && releases

package upgrade

import (
	"time"

	"github.com/countersign/countersign/internal/testing/release/peer"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/retention"
	"github.com/stretchr/testify/require"
)

// pruneFamiliesBesideTheRelease comes last, because it prunes the jobs of all queues.
func (p pair) pruneFamiliesBesideTheRelease() {
	jobs := retention.Policy{Jobs: time.Nanosecond}
	ids := retention.Policy{Jobs: time.Nanosecond, JobIDs: time.Nanosecond}
	left := func(policy retention.Policy) int {
		_, err := retention.PruneAll(p.Context(), p.db.(retention.Store), policy, nil)
		require.NoError(p, err)
		page, err := p.db.ListOccurrences(p.Context(), occurrence.ListOccurrences{Scope: peer.FamilyQueue})
		require.NoError(p, err)
		return len(page.Occurrences)
	}
	p.do(p.older, peer.StartFamily, "ended", "waiting")
	p.do(p.older, peer.EndFamily, "ended")
	p.do(p.older, peer.PruneFamilies, "")
	require.Equal(p, 1+3, left(jobs), "an erasure must still reach the unfinished grandchild")
	require.Equal(p, 3, left(ids))

	p.do(p.older, peer.EndFamily, "waiting")
	p.do(p.older, peer.PruneFamilies, "")
	require.Equal(p, 1, left(jobs))
	require.Zero(p, left(ids))

	p.do(p.older, peer.StartFamily, "waiting")
	require.Equal(p, 3, left(ids), "the release runs an expired id again")
}
