package console_test

import (
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/ops/internal/tenancy"
	"github.com/countersign/countersign/store"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// These tests are about the traces of a hidden tenant outside of the lists and pages of its own records.

func TestTimelineStopsAtAHiddenCause(t *testing.T) {
	m := newMarket(t)
	c := clientOf(t, m.limited(), superuser)
	followUp := occurrence.Define[int]("follow-up", occurrence.JobOptions{})
	for _, cause := range m.subjects[private] {
		if kind, _, _ := cause.Parse(); kind == countersign.PartitionSubject {
			continue // that of a projection is left out without a remark, like any partition that has no record
		}
		ctx := countersign.WithCause(t.Context(), cause)
		job, err := followUp.Record(ctx, m.db, 1, &occurrence.RecordOptions{Scope: queueOf(shownTenant)})
		require.NoError(t, err)
		page := c.get(storyOf(countersign.NewSubject(countersign.JobSubject, job.ID)))
		assert.Contains(t, page.text(), "was caused by a record of another tenant", cause)
	}
}

func TestCountsLeaveOutHiddenPartitions(t *testing.T) {
	m := newMarket(t)
	countOf := func(db store.Backend) int {
		filter := ops.Filter{Kind: countersign.PartitionSubject, Tenant: hiddenTenant}
		counts, err := ops.Count(t.Context(), &tenancy.Request{Backend: db}, filter)
		require.NoError(t, err)
		total := 0
		for _, c := range counts {
			total += c.Count
		}
		return total
	}
	assert.Positive(t, countOf(m.db))
	assert.Zero(t, countOf(oneTenant{store.Wrap(m.db), shownTenant}), "this wrapper does not filter ListObservers")
}
