package ops_test

import (
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestPartOfANameIsOnlyErasedAfterAConfirmation(t *testing.T) {
	d := newPrivacyDesk(t)
	d.plant("acme", personalData)
	d.plant("acme-north", strangersData)
	neighbours := d.copiesOf(strangersData)
	q := ops.ErasureQuery{ID: "acme", Scan: true}
	plan := d.plan(q)
	var doubtful []countersign.Subject
	for _, record := range plan.Records {
		if record.NeedsConfirmation {
			doubtful = append(doubtful, record.Subject)
		}
	}
	require.Len(t, doubtful, plantedRecords)
	require.NotEmpty(t, plan.Warnings)

	outcome, err := ops.EraseAll(t.Context(), d.db, byAnn, plan, nil)
	require.NoError(t, err)
	assert.False(t, outcome.IsComplete)
	assert.Zero(t, d.copiesOf(personalData))
	assert.Equal(t, neighbours, d.copiesOf(strangersData))
	assert.ElementsMatch(t, doubtful, subjectsOfErasure(outcome.Remains.Records))
	for _, record := range outcome.Remains.Records {
		assert.Contains(t, record.Obstacle, "only a part of its name", record.Subject)
	}

	confirmed := byAnn
	confirmed.Seen = plan.Seen
	_, err = ops.EraseAll(t.Context(), d.db, confirmed, d.plan(q), nil)
	require.ErrorIs(t, err, countersign.ErrMalformed, "that was the mark of another plan")
	assert.Equal(t, neighbours, d.copiesOf(strangersData))

	assert.True(t, d.erase(d.plan(q)).IsComplete)
	assert.Zero(t, d.copiesOf(strangersData))
}

func TestCauseConfirmsAPartOfANameUnlessWorkWouldEnd(t *testing.T) {
	d := newPrivacyDesk(t)
	require.NoError(t, d.handle(t.Context(), "sign-up", "acme", personalData, plainJob, &occurrence.RecordOptions{ID: "welcome-acme"}))
	d.work()
	q := ops.ErasureQuery{ID: "acme", Scan: true}
	assert.Empty(t, d.plan(q).Warnings)

	require.NoError(t, d.handle(t.Context(), "refer", "acme", personalData, plainJob, &occurrence.RecordOptions{ID: "acme-north"}))
	plan := d.plan(q)
	assert.NotEmpty(t, plan.Warnings)
	outcome, err := ops.EraseAll(t.Context(), d.db, byAnn, plan, nil)
	require.NoError(t, err)
	require.Len(t, outcome.Remains.Records, 1)
	assert.Contains(t, outcome.Remains.Records[0].Title, "acme-north")
	assert.Equal(t, 1, d.copiesOf(personalData))
}

func TestWhatANeighbourHasCausedNeedsAConfirmation(t *testing.T) {
	d := newPrivacyDesk(t)
	require.NoError(t, d.handle(t.Context(), "refer", "acme", "", plainJob, &occurrence.RecordOptions{ID: "acme-north"}))
	d.work()
	setUp := countersign.NewSubject(countersign.JobSubject, occurrence.ID(countersign.DefaultScope(), plainJob.Trigger(), "acme-north"))
	_, err := plainJob.Record(countersign.WithCause(t.Context(), setUp), d.db, strangersData, nil)
	require.NoError(t, err)

	plan := d.plan(ops.ErasureQuery{ID: "acme", Scan: true})
	assert.NotEmpty(t, plan.Warnings)
	outcome, err := ops.EraseAll(t.Context(), d.db, byAnn, plan, nil)
	require.NoError(t, err)
	assert.False(t, outcome.IsComplete)
	assert.Equal(t, 1, d.copiesOf(strangersData))
}
