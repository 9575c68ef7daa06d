package ops_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/ops"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestChildIsUndoneAfterItsParentIsCancelled(t *testing.T) {
	for _, pause := range []time.Duration{0, time.Second} {
		s := newFlowShop(t, func(s *flowShop, f *flow.Run, input string) (string, error) {
			s.Advance(pause)
			return byInput(s, f, input)
		})
		parent := s.start("parent")
		s.work()
		require.NoError(t, s.do(parent, ops.Decision{Action: ops.Undo}))
		s.FinishFlows(s.worker)

		child := show(t, s.db, parent).Flows[0].Children[0].Link
		var order []string
		for _, e := range show(t, s.db, child).Entries {
			if slices.Contains([]string{"undo", "undoing", "cancelled"}, e.What) {
				order = append(order, map[bool]string{true: "parent ", false: "child "}[e.Subject == parent]+e.What)
			}
		}
		assert.Equal(t, []string{"parent undo", "parent undoing", "child undoing", "child cancelled", "parent cancelled"}, order)
	}
}

func TestUndoFailsAfterTheUndoingHasBegun(t *testing.T) {
	s := newFlowShop(t, func(s *flowShop, f *flow.Run, _ string) (string, error) {
		refund := func(context.Context, string, string) error { return fmt.Errorf("away at %v", s.Now()) }
		_, _ = flow.Step(f, "charge", succeeds, flow.UndoStep(refund), flow.Attempts(5))
		return "", errDeclined
	})
	subject := s.start("42")
	s.Advance(time.Hour)
	s.work()
	_, entries := outline(show(t, s.db, subject))
	assert.Equal(t, []string{"recorded", "step", "undoing", "attempt_failed", "undo_step", "due"}, entries)
}
