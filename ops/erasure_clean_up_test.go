package ops_test

import (
	"context"
	"testing"

	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// cancelStay starts a flow of Ada's that has a clean-up, and cancels it.
func (s *subjectShop) cancelStay() {
	stay := flow.Define[string, struct{}]("stay", flow.Options{GivesUp: true})
	stay.OnGiveUp(s.worker, func(_ context.Context, room string, _ occurrence.Claimed, _ error) error {
		s.handled = append(s.handled, room)
		return nil
	})
	ref, err := stay.Start(s.ofAda, s.db, "room-12", &occurrence.RecordOptions{ID: "booking-7"})
	require.NoError(s, err)
	require.NoError(s, ref.Cancel(s.Context(), s.db, ""))
}

func TestErasureOfAPersonWaitsForTheCleanUpOfAFlow(t *testing.T) {
	s := newSubjectShop(t)
	s.cancelStay()
	early := s.erase(t.Context(), "ada")
	assert.False(t, early.IsComplete)
	require.Len(t, early.Remains, 1)
	assert.Contains(t, early.Remains[0].Obstacle, "OnGiveUp")

	assert.Equal(t, []string{"room-12"}, s.workAfter(0))
	late := s.erase(t.Context(), "ada")
	assert.True(t, late.IsComplete)
	assert.Equal(t, 2, early.Erased.Jobs+late.Erased.Jobs)
}

func TestErasureOfAnIDShowsAndTakesTheCleanUpOfItsFlow(t *testing.T) {
	s := newSubjectShop(t)
	s.cancelStay()
	plan, err := ops.PlanErasure(t.Context(), s.db, ops.ErasureQuery{ID: "booking-7"})
	require.NoError(t, err)
	assert.Len(t, plan.Records, 2)
	_, err = ops.EraseAll(t.Context(), s.db, ops.Decision{Operator: "ann", Reason: "request 17", Seen: plan.Seen}, plan, nil)
	require.NoError(t, err)

	assert.Empty(t, s.workAfter(0))
	page, err := s.db.ListOccurrences(t.Context(), occurrence.ListOccurrences{})
	require.NoError(t, err)
	for _, job := range page.Occurrences {
		assert.Empty(t, job.Payload, job.Trigger)
	}
}
