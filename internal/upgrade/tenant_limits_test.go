//go:build unix && releases

package upgrade

import (
	"github.com/countersign/countersign/internal/testing/release/peer"
	"github.com/stretchr/testify/require"
)

// A tenant's configured concurrency outlasts changes of the options, whichever version makes them.
func (p pair) keepLimitsOfATenant() {
	for i, step := range []struct {
		by          peer.Peer
		verb        peer.Verb
		concurrency string
		want        int
	}{
		{p.older, peer.DeploySeller, "4", 4},
		{p.older, peer.ConfigureSeller, "2", 2},
		{p.newer, peer.DeploySeller, "8", 2},
		{p.older, peer.DeploySeller, "4", 2},
		{p.newer, peer.ConfigureSeller, "3", 3},
		{p.older, peer.DeploySeller, "9", 3},
		{p.newer, peer.DeploySeller, "8", 3},
	} {
		p.do(step.by, step.verb, step.concurrency)
		triggers, err := p.db.ReadQueue(p.Context(), peer.SellerQueue)
		require.NoError(p, err)
		require.Equal(p, step.want, triggers[0].Settings.LiveLeases, "step %d", i)
	}
}
