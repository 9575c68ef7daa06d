//go:build unix

package upgrade

import (
	"github.com/countersign/countersign/internal/testing/release/peer"
	"github.com/stretchr/testify/require"
)

// The release replaces a tenant's concurrency when its options change, and does not know the column that says whose it is.
func (p pair) keepLimitsOfATenant() {
	for i, step := range []struct {
		by          peer.Peer
		verb        peer.Verb
		concurrency string
		want        int
	}{
		{p.older, peer.DeploySeller, "4", 4},
		{p.older, peer.ConfigureSeller, "2", 2},
		{p.newer, peer.DeploySeller, "8", 2}, // what the release has configured stays
		{p.older, peer.DeploySeller, "4", 4},
		{p.newer, peer.DeploySeller, "8", 2}, // and comes back in a rolling deployment,
		{p.older, peer.DeploySeller, "9", 9},
		{p.newer, peer.DeploySeller, "9", 2}, // also if the release was first with the options
		{p.older, peer.ConfigureSeller, "3", 3},
		{p.newer, peer.DeploySeller, "8", 3}, // its later value is not undone
		{p.older, peer.ConfigureSeller, "8", 8},
		{p.newer, peer.DeploySeller, "9", 9}, // nor is its reset, which sets the value of the code
	} {
		p.do(step.by, step.verb, step.concurrency)
		triggers, err := p.db.ReadQueue(p.Context(), peer.SellerQueue)
		require.NoError(p, err)
		require.Equal(p, step.want, triggers[0].Settings.LiveLeases, "step %d", i)
	}
}
