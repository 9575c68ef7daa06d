//go:build unix && releases

package upgrade

import (
	"fmt"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/testing/release/peer"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func (p pair) storyOfJob(id string) ops.Story {
	p.Helper()
	story, err := ops.Show(p.Context(), p.db, countersign.NewSubject(countersign.JobSubject, id), ops.ShowOptions{})
	require.NoError(p, err)
	return story
}

// keepFactsOfAttempts lets the versions alternate at a job. Neither drops what the other has counted.
func (p pair) keepFactsOfAttempts() {
	record := func() string {
		job, err := occurrence.Define[int]("count", occurrence.JobOptions{}).Record(p.Context(), p.db, 1, &occurrence.RecordOptions{Scope: peer.AttemptQueue})
		require.NoError(p, err)
		return job.ID
	}
	id := record()
	move := func(by peer.Peer, verbs ...peer.Verb) ops.Story {
		for _, verb := range verbs {
			p.do(by, verb, id)
		}
		return p.storyOfJob(id)
	}
	attempts := func(s ops.Story) string { return fmt.Sprint(s.Items[0].Attempts, " ", s.Items[0].MoreAttempts) }

	assert.NotZero(p, move(p.newer, peer.Claim).Items[0].Since)
	story := move(p.older, peer.Quarantine, peer.Retry, peer.Claim)
	assert.NotZero(p, story.Items[0].Since)
	assert.Equal(p, "2 false", attempts(story))
	assert.Equal(p, "3 false", attempts(move(p.newer, peer.Quarantine, peer.Retry, peer.Claim, peer.Complete)))

	id = record()
	move(p.older, peer.Claim, peer.Quarantine)
	assert.Equal(p, "2 false", attempts(move(p.newer, peer.Retry, peer.Claim, peer.Complete)))

	id = record()
	move(p.newer, peer.Claim)
	assert.Equal(p, "1 false", attempts(move(p.older, peer.Complete)))
}

func (p pair) keepFailuresOfAStep() {
	_, err := peer.ShipFlow.Start(p.Context(), p.db, "", &occurrence.RecordOptions{Scope: peer.AttemptQueue, ID: "parcel"})
	require.NoError(p, err)
	id := occurrence.ID(peer.AttemptQueue, peer.ShipFlow.Trigger(), "parcel")
	var counts []string
	for _, by := range []peer.Peer{p.older, p.newer, p.older, p.newer} {
		p.do(by, peer.FailStep, id)
		step := p.storyOfJob(id).Flows[0].Steps[0]
		counts = append(counts, fmt.Sprint(step.Attempts, " ", step.MoreAttempts))
		p.do(by, peer.Retry, id)
	}
	assert.Equal(p, []string{"1 false", "2 false", "3 false", "4 false"}, counts)
}

// deleteErrorsOfCalls lets the release erase and prune jobs whose calls are in doubt.
func (p pair) deleteErrorsOfCalls() {
	const typeOfError = "its text is stored only with ack.Safe"
	for _, verb := range []peer.Verb{peer.EraseOrder, peer.PruneOrder} {
		order := "doubt/" + string(verb)
		p.do(p.newer, peer.Order, order)
		p.do(p.newer, peer.Run, "charge")
		assert.Empty(p, tablesWith(p.T, p.db, "timeout"), "the text of the error")
		require.Contains(p, tablesWith(p.T, p.db, typeOfError), "effect_receipts")
		p.do(p.older, verb, order)
		assert.NotContains(p, tablesWith(p.T, p.db, typeOfError), "effect_receipts", verb)
	}
}
