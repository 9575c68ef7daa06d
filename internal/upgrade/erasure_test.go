//go:build unix && releases

package upgrade

import (
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/testing/release/peer"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/relay"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// eraseBesideTheRelease erases single messages of a key that both versions use. One without a cause is only listed.
func (p pair) eraseBesideTheRelease() {
	const person = "ada/1"
	const uncaused = "shared/ada%2F1" // also its payload, in which a scan undoes the escape
	_, err := p.newer.Do(countersign.WithCause(p.Context(), person), peer.Send, "shared/caused")
	require.NoError(p, err)
	p.do(p.older, peer.Send, uncaused)
	p.do(p.older, peer.Handle, person)
	assert.Equal(p, []string{"shared/caused", uncaused}, p.do(p.older, peer.Publish))
	p.do(p.older, peer.Send, "shared/later")

	byAnn := ops.Decision{Action: ops.Erase, Operator: "ann", Reason: "asked"}
	plan, err := ops.PlanErasure(p.Context(), p.db, ops.ErasureQuery{ID: person, Scan: true})
	require.NoError(p, err)
	byAnn.Seen = plan.Seen // the id is a part of that of the follow-up job
	outcome, err := ops.EraseAll(p.Context(), p.db, byAnn, plan, nil)
	require.NoError(p, err)
	assert.False(p, outcome.IsComplete)
	unknown := countersign.NewSubject(countersign.EffectSubject, relay.OwnerOfKey("shared"), uncaused)
	assert.True(p, slices.ContainsFunc(outcome.Remains.LeftAlone, func(r ops.ErasureRecord) bool { return r.Subject == unknown && r.MayHaveData }))
	require.NoError(p, ops.DecideErasure(p.Context(), p.db, byAnn, plan.ErasureQuery, unknown))

	p.do(p.older, peer.Send, uncaused, "shared/caused") // their ids are new again
	assert.Equal(p, []string{"shared/later", uncaused, "shared/caused"}, p.do(p.older, peer.Publish))
}
