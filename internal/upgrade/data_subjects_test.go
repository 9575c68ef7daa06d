//go:build unix && releases

package upgrade

import (
	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/datasubject"
	"github.com/countersign/countersign/internal/testing/release/peer"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// keepDataSubjects lets the release move a job, which rewrites its row. The job still passes its subject on, and is erased with it.
func (p pair) keepDataSubjects() {
	ctx := countersign.WithDataSubject(p.Context(), "customer-7")
	job, err := occurrence.Define[int]("count", occurrence.JobOptions{}).Record(ctx, p.db, 1, &occurrence.RecordOptions{Scope: peer.AttemptQueue})
	require.NoError(p, err)
	for _, verb := range []peer.Verb{peer.Claim, peer.Quarantine, peer.Retry} {
		p.do(p.older, verb, job.ID)
	}

	claimed, err := p.db.ClaimOccurrences(p.Context(), occurrence.ClaimOccurrences{Scope: peer.AttemptQueue, Worker: "newer"})
	require.NoError(p, err)
	require.Len(p, claimed, 1)
	assert.Equal(p, datasubject.Of(ctx).Text(), claimed[0].Label)
	require.NoError(p, claimed[0].Complete(p.Context(), p.db))
	outcome, err := ops.EraseDataSubject(p.Context(), p.db, ops.Decision{Operator: "ann", Reason: "asked"}, "customer-7", nil)
	require.NoError(p, err)
	assert.Equal(p, ops.DataSubjectRecords{Jobs: 1}, outcome.Erased)
}
