//go:build unix && releases

package upgrade

import (
	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/testing/release/peer"
	"github.com/countersign/countersign/relay"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// keepOrigins lets each version repeat a message of the other one. The release then publishes both, which rewrites their rows.
func (p pair) keepOrigins() {
	const key, ofNewer, ofOlder = "origins", "origins/new", "origins/old"
	origin := relay.Origin{Cause: "message/place/1", Tenant: "eu", IsKnown: true}
	send := func(id string) {
		m := relay.Message{Kind: peer.EventStore, Key: key, ID: id, Payload: []byte(id), Tenant: origin.Tenant}
		require.NoError(p, relay.Send(countersign.WithCause(p.Context(), origin.Cause), p.db, m))
	}
	send(ofNewer)
	p.do(p.older, peer.Send, ofNewer, ofOlder)
	send(ofOlder)
	p.collect([]string{ofNewer, ofOlder}, func() []string { return p.do(p.older, peer.Publish) })

	stored, err := p.db.ListEffects(p.Context(), relay.ListEffects{Owner: relay.OwnerOfKey(key)})
	require.NoError(p, err)
	require.Len(p, stored, 2)
	assert.NotNil(p, stored[0].Receipt)
	assert.Equal(p, origin, stored[0].Origin)
	assert.Equal(p, relay.Origin{IsKnown: true}, stored[1].Origin)
}
